echo input >in
attempt='cat >>runs; [ -e first ] || { echo $PPID >first; exec sleep 1000; }; exit 5'
for retries in 0 2; do
    mosbatch -2 --retry $retries sh -c "$attempt" <in & job=$!
    until_ok test -s first; kill -9 $(cat first); wait $job; status=$?; mosq wait
    echo $status $(cat runs) $(result $job) >>seen; rm first runs
done
same "$(cat seen)" "255 input lost 5 input input retried exited:5"
echo | says "cannot repeat input" mosrun --retry 1 cat || fail pipe

mosrun -2 --retry 2 perl -e 'exit 5 if -e "first"; open F, ">first"; sleep 1000' & job=$!
until_ok test -e first; until_ok says perl mos at 2 mosps -V
for host in $(pgrep -x mos-host); do
    grep -qzx "MOSIX_ROOT=$MOS_PLAYGROUND/node-2" /proc/$host/environ 2>/dev/null && kill -9 $host
done
wait $job; same $? 5; mosq wait; says retried result $job || fail "$(mosq history)"
