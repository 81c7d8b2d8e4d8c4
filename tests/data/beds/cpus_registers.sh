# Each emulated machine is home and server. Machine 1 only starts the cluster.
. "${0%/*}/cpus_common.sh"
emulate 2 Haswell-noTSX
emulate 3 EPYC-Rome,+pku
emulate 4 Nehalem
exits 0 mos up host2 host3 host4
says 'node 4 .*all jobs need "mosrun --portable"'
lacks 'node [23] .*all jobs'
job="mosrun --workers -h -L"

gives "3 3 0 0 ok;" 2 "$job probe ymm 3 bind signal altstack 0 bind"
gives "3 ok;" 2 "$job probe ymm signal altstack 3"
gives "2 2 ok;" 3 "$job probe ymm signal altstack 2 bind"
gives "2 0 2 0 ok;" 3 "$job probe ymm 2 signal 0 2 forced"
gives "refused ok;" 2 "$job probe small 3"
gives "refused ok;" 2 "$job probe 4"
says "--portable can use them"
gives "4 4 3 0 ok;" 2 "mosrun --portable -L probe signal 4 bind altstack 3 0"
gives "2 2 3 0 0 ok;" 4 "$job probe signal 2 bind altstack 3 0 bind"
# This machine may have XSAVEC, and another layout.
exits 0 $job probe ymm signal 2 bind vvar altstack 3 bind vvar 0
says "^2 2 3 3 0 ok;"
echo "registers and frames are translated"

gives "2 0 ok;refused 0 ok;" 3 "$job probe twice 2 sse4a"
echo "a missing instruction runs at home"

gives "2 refused 3 ok;" 4 "$job probe 2 ymm 0 3"
echo | gcc -shared -xc -o /run/bed/libjvm.so -
gives "2 2 ok;" 4 "cd /run/bed; $job probe 2 ymm signal ./libjvm.so"
gives "2 " 4 "$job --no-survive probe 2 ymm forced"
says "cannot return home: it uses avx registers"
echo "adopted registers are not dropped"

gives "3 ok;" 2 "$job -C saved probe ymm 3 signal checkpoint"
at 2 "cat saved.1" | at 3 "cat >saved.1"
gives "ok;" 3 "mosrun -R saved.1"
echo "a checkpoint restarts on another CPU"

# The second has registers that its home lacks.
mkfifo "$D/input-2" "$D/input-4"
exec 7<>"$D/input-2" 8<>"$D/input-4"
jobs=
for home in 2 4; do
    at $home "$job --survive probe 3 ymm signal wait" <"$D/input-$home" >"$D/job-$home" 2>>"$D/out" &
    jobs="$jobs $!"
    waitfor grep -q waiting "$D/job-$home"
done
at 3 "pkill -KILL -f '^mos-host'"
echo >&7; echo >&8
for pid in $jobs; do wait "$pid" || fail "a job was lost"; done
cat "$D/job-2" "$D/job-4" >"$D/out"
says "^3 waiting 0 ok;3 waiting [12] ok;$"
echo "processes are recovered where their registers fit"
