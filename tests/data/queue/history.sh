mosbatch -q -2 sh -c 'exit 3' secret & failed=$!; wait $failed
mosq wait 2>said; same "$? $(cat said)" "0 mosq: job $failed exited with status 3: sh -c exit 3 secret"
mosq wait --check; same $? 1

job=$(mosbatch --detach -2 perl -e '$x = "x" x 2e7; print $ENV{OMP_NUM_THREADS}')
mosq wait --check || fail "an old failure counts"
same "$(cat mos-$job.out) $(result $job)" "1 exited:0"
mosq history --json | python3 -c 'import json, sys
failed, job = json.load(sys.stdin)
assert failed["exit_status"] == 3 and job["peak_memory_bytes"] > 2e7 and job["cpu_ms"] > 0' || fail JSON
same "$(OMP_NUM_THREADS=7 mosrun -q -h printenv OMP_NUM_THREADS)" 7
same "$(mosrun -q -P40 printenv OMP_NUM_THREADS)" 1
says "no node .* 2000 MB" mosbatch --detach -m2000 true || fail "too much memory"
says "no node .* 2 CPU" mosrun --threads 2 true || fail "too many threads"
says "No such file" mosbatch -q ./missing || fail "missing program"
same "$(TMPDIR=/missing mosbatch -2 printenv TMPDIR)" /tmp
mkdir foreign; chown 54321 foreign 2>/dev/null && XDG_RUNTIME_DIR=$PWD/foreign says foreign mosbatch -2 env &&
    fail "another user's runtime directory"

# timeout(1) makes a process group, and the inner subshell leaves an orphan.
tree='(setsid sleep 1000 & echo $! >pids); timeout 1000 sh -c "echo \$\$ >>pids; : >up; exec sleep 1000"; :'
for submit in "mosbatch -2" "mosrun -h"; do
    job=$($submit --detach sh -c "$tree"); until_ok rm up
    mosq abort $job; mosq wait; same "$(result $job)" aborted
    for pid in $(cat pids); do until_ok gone $pid; done
done

echo hide-arguments yes >$(etc 1)/queue.conf
job=$(mosrun -h --detach --time-limit 1s sleep 1000); mosq wait
says 'time-limit  *sleep$' mosq history $job || fail "$(mosq history)"
