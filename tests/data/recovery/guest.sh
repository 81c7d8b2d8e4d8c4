# Runs the guest $program under --workers. With $kills, its host dies $delay seconds after its start.
d=$MOSIX_ROOT
export FREEZE_DIR=$d XDG_CACHE_HOME=$d/cache
exec </dev/null
run() { timeout -s KILL 200 "$@" >$d/out 2>$d/errors; echo $? >$d/status; }
run $program $($kills && echo 0 || echo twice); mv $d/out $d/native; rm $d/status

kill_hosts() {
    # A timer of CPU time keeps a process at home.
    mosmigrate --wait $(pids | head -1) 2 2>&1 | grep "timer" && return
    sleep $delay
    # A guest that soon returns home needs a shorter delay.
    delay=0
    kill -9 $(pgrep -f '^mos-host' -P $(pgrep -d, -P $PPID)) || [ -e $d/status ]
}
is_lost() { grep -q "was lost on" $d/errors; }
pids() { mosps | awk '$1 + 0 { print $1 }'; }
end_job() { [ -s $d/status ] && [ -z "$(pids)" ] || { kill -9 $(pids); false; }; }
if $kills; then
    # The guest runs in the foreground, where it ignores no signals.
    {
        until_ok kill_hosts; touch $d/stop
        until is_lost || [ -e $d/status ]; do sleep 0.05; done
        # Some guests would spin, or wait for inotify, until their lost child has acted.
        ! is_lost || until_ok end_job
    } &
    run mosrun --workers -h $program $d/stop
    wait $! || fail "$program"
    ! is_lost || { finish; exit; }
else
    run mosrun --workers -h $program route
fi
[ $(cat $d/status) = 0 ] && cmp $d/native $d/out || fail "$program: status $(cat $d/status $d/errors)"
