# A temporary cluster does not depend on the cluster or the job that it was started from.
. "${scenario%/*}/up_jobs.sh"
machine 2
machine 3

exits 0 mos up host2
standing=$PWD/.local/state/mos/$(hostname)/bin/mos
me mkfifo go
me "$standing" up host2 -- sh -c 'echo ready; read -r _ <go; mosrun -L -rhost2 true' >job.out 2>&1 &
shell=$!
waitfor grep -x ready job.out
exits 0 mos down
says "host2: warning: .*/.cache/mos/bin/mos-.* is kept"
says "$(hostname): warning: .*/bin/mos is kept"
on 2 sh -c 'test -x /tmp/mos-up-*/bin/mosrun' || fail "the binary of host 2 is gone"
test -x "$standing" || fail "the binary of host 1 is gone"
[ ! -e "$D/home-2/tester/.local/state/mos" ] || fail "the standing node of host 2 remains"
echo >go
wait $shell || fail "$(cat job.out)"
echo "a binary in use is kept"

show='echo $MOS_WORKERS $GNUMAKEFLAGS $MC_CORES $CARGO_BUILD_JOBS $GOFLAGS'
exits 0 env MOS_WORKERS=77 GNUMAKEFLAGS=-j77 MC_CORES=77 CARGO_BUILD_JOBS=5 GOFLAGS="-p=77 -x" \
    mos up host2 -- sh -c "$show"
count=$((2 * $(nproc)))
says_only "$count -j$count $count 5 -p=$count -x"
echo "inherited counts are replaced"

printf '#!/bin/sh\nMOS_FAULT=mos-host/target.build exec /bin/sh "$@"\n' >/run/bed/faulty
chmod 755 /run/bed/faulty
machine 4 /run/bed/faulty
exits 0 mos up host4 host3 -- sh -c 'echo "count $MOS_WORKERS $(mos nproc)"'
says "host4: migration failed"
says "continuing with 2 nodes"
says "count $count $count"
exits 127 mos up host4 -- echo started
lacks started
for m in 1 2 3 4; do waitfor has_no_process $m; done
has_no_node 4 || fail "files remain"
echo "a host that cannot take processes is removed"
