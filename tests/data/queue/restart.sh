# The time limit, the valid settings and the history outlast mosd.
stubborn='trap "" TERM; sleep 1000 & echo $! >>pids; wait'
a=$(mosrun -h --detach --time-limit 8s sh -c "$stubborn")
b=$(mosbatch -2 --detach --time-limit 8s sh -c "$stubborn")
until_ok says '^2 ' wc -l pids
echo max-running 0 >$(etc 1)/queue.conf; lost=$(mosrun --detach true)
echo max-running=1 >$(etc 1)/queue.conf; says queue.conf:1 mossetpe || fail mossetpe
stop_mosd 1; kill -9 $lost
var=$(etc 1)/var; mv $var/queue/$lost.* $var/queue/$lost.earlier-boot; printf '{"Job":{"tic' >>$var/history
start_mosd 1; mosq wait
same "$(result $a) $(result $b) $(result $lost)" "time-limit time-limit lost"
for pid in $(cat pids); do until_ok gone $pid; done
job=$(mosrun --detach true); until_ok says "limit on running" mosq why; mosq abort $job
