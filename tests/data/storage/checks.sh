# Shell functions for a playground of two nodes, with $job set to job.py. The caller defines
# "client DIRECTORY", which runs a client of the filesystem in the foreground.
#
# Hosts use the playground's mount at "shared". The job has its own at that path, as on another machine.
cd $MOSIX_ROOT; mkdir shared other; : >>$MOS_LOG_FILE
export OTHER=$PWD/other PYTHONDONTWRITEBYTECODE=1
python=$(python) daemons=
end_all() { cd /; kill -CONT $daemons; kill $daemons; wait; umount -l $MOSIX_ROOT/{shared,other}; }
trap 'end_all 2>/dev/null' EXIT

# attach DIRECTORY: sets $daemon.
attach() { client $PWD/$1 >>clients.log 2>&1 & daemon=$! daemons="$! $daemons"; until_ok mountpoint $1; }
# Mounts for the job, in a namespace that has only the earlier mounts.
attach_home() {
    mkdir home; attach home; export CLIENT=$daemon
    unshare -m sh -c 'mount --bind home shared; touch ready; exec sleep 999' & home=$! daemons="$! $daemons"
    until_ok test -e ready; umount home
}
at_home() { nsenter -t $home -m sh -c 'cd $MOSIX_ROOT/shared; exec "$@"' - "$@"; }
is_settled() { [ -z "$(at_home find . -newerct '-4 seconds')" ]; }

# compare SCENARIO: sets the kilobytes that home has $sent, beyond an empty job, and those read $direct.
compare() {
    at_home $python $job $1 0 >expected || fail "$1 natively"
    at_home mosrun --summary=json $python $job $1 2 >actual 2>summary || fail "$1: $(cat summary)"
    cmp expected actual || fail "$1: different results"
    read sent direct < <(tail -1 summary | $python -c '
import json; it = json.loads(input()); print(it["bytes_sent"] // 1000, it["bytes_read_directly"] // 1000)')
    sent=$((sent - ${empty:-0}))
    echo "$1: $sent kB sent, $direct kB read directly"
}
calibrate() { compare nothing; compare nothing; empty=$sent; }

check_direct_reads() {
    for scenario in large small columns mapped software; do
        compare $scenario
        [ $sent -lt 1000 -a $direct -gt 7000 ] || fail "$scenario has gone through home"
    done
}
check_writes() { compare written; }
check_upgrades() { at_home mosrun $python $job upgraded 2 >/dev/null || fail upgraded; }
# check_stopped SCENARIO...: $server, the client of the hosts, stops answering.
check_stopped() {
    kill -STOP $server
    for scenario; do
        compare $scenario
        [ $direct = 0 ] || fail "$scenario has used a stopped mount"
    done
    kill -CONT $server
}
