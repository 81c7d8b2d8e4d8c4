# A job of this machine computes on an emulated server, which then loses power.
. "${0%/*}/cpus_common.sh"
emulate 2 Haswell-noTSX
exits 0 mos up host2
job="/usr/bin/python3 /run/bed/jobs.py $JOB" option=
if [ "$JOB" = sklearn ] && grep -qw avx512f /proc/cpuinfo; then
    says "lacks AVX-512"
    option=--portable
fi
export OMP_NUM_THREADS=1
exits 0 ${option:+mosrun -L $option} $job
mv "$D/out" "$D/native"

me mosrun --workers --survive $option $job /run/home/tester/remote >"$D/result" 2>"$D/out" &
mosrun=$!
until [ -e /run/home/tester/remote ]; do
    kill -0 $mosrun || fail "the job has ended"
    sleep 0.2
done
power_off 2
wait $mosrun || fail "status $?"
cmp "$D/native" "$D/result"
lacks Warning
echo "the result is the native one"
