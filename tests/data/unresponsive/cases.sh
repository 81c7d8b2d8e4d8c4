cd $MOSIX_ROOT
export XDG_CACHE_HOME=$PWD/cache FREEZE_DIR=$PWD
python=$(python)
cat >waiter <<'END'
$SIG{TERM} = sub { exit 3 };
mkdir "$ARGV[0].started";
select undef, undef, undef, 0.2 until -e "go";
print "done\n";
END

mosd() { cat $MOS_PLAYGROUND/node-$1/etc/mosix/var/mosd.pid; }
descendants() { for child in $(pgrep -P $1); do echo $child; descendants $child; done; }
# start NAME OPTION... sets $NAME to the pid of a job that waits for the file "go".
start() {
    name=$1; shift
    mosrun "$@" perl waiter $name >$name.out 2>$name.said & eval $name=$!
    until_ok test -e $name.started
}
start_pool() {
    mosrun --workers=2 -L -h --retry-tasks $python $data/../repeats/any_cluster.py $1 >pool.out 2>pool.said & pool=$!
    until_ok grep waiting pool.out
}
says() { until_ok grep "$2" $1.said; }
is_quiet() { [ ! -s $1.said ] || fail "$1: $(cat $1.said)"; }
has_ended() { ! kill -0 $1; }
# ends NAME STATUS [OUTPUT]
ends() {
    eval pid=\$$1; until_ok has_ended $pid; wait $pid; status=$?
    [ "$status $(tail -n 1 $1.out)" = "$2 $3" ] || fail "$1: status $status: $(cat $1.out $1.said)"
}

whole_node() {
    node=$(address 2)
    start_pool 2
    start plain -L -2; start handler -L -2; start protected -L -2 --survive; start batch -E -2
    start without_mosd -L -3 --survive
    other=$(address 3)
    stopped="$(mosd 3) $(mosd 2) $(descendants $(mosd 2))"; kill -STOP $stopped

    ends pool 0 'sum 3'; says pool "$node does not respond"; says pool 'repeating the task'
    for name in plain handler protected batch; do says $name "$node does not respond"; done
    mosps -w | grep -q "^ *$plain .*its node does not respond" || fail "$(mosps -w)"
    kill $handler; ends handler 137; says handler 'its signal handler cannot run'
    at_node $without_mosd 3 || fail "it has left $other"
    touch go; ends protected 0 done; ends without_mosd 0 done; is_quiet without_mosd

    # The guests that were cut off are still there.
    kill -CONT $stopped
    ends plain 0 done; ends batch 0 done
    [ "$(cat protected.out)" = done ] || fail "$(cat protected.out)"
}

timeouts() {
    for node in 1 2 3; do echo 15s >$MOS_PLAYGROUND/node-$node/etc/mosix/outage-timeout; done
    start expires -L -2; start waits -L -3; start_pool 3
    node=$(address 3) hosts=$(descendants $(mosd 3)) all_of_2="$(mosd 2) $(descendants $(mosd 2))"
    kill -STOP $hosts $all_of_2

    ends expires 137; says expires 'was lost on .*: that node does not respond'
    ends pool 0 'sum 3'; says waits "$node does not respond"
    kill -CONT $hosts $all_of_2; touch go
    ends waits 0 done
}

# The destination runs so rarely that the transfer outlasts the timeout. Without its mosd, the source is probed at once.
slow_migration() {
    sed -i '1i $data = "x"; $data x= 1 << 30;' waiter
    start large -L -2
    mosmigrate $large 3
    is_receiving() { hosts=$(descendants $(mosd 3)); ps -o stat= -p "$(echo $hosts)" | grep T; }
    until_ok is_receiving; kill -STOP $(mosd 2)
    for step in $(seq 20); do sleep 1; kill -CONT $hosts; sleep 0.005; kill -STOP $hosts; done
    is_quiet large; at_node $large 2 || fail "the transfer was too fast"
    kill -CONT $hosts $(mosd 2); until_ok at_node $large 3
    touch go; ends large 0 done
}
