# mos down with running work and broken nodes.
. "${scenario%/*}/up_common.sh"
machine 2
cd /run/home/tester
export MOS_NETWORK_TIMEOUT=9

for i in 1 2 3; do
    echo ": >started; until [ -e go ]; do sleep 0.2; done; mosrun -b echo $i >>finished"
done >commands
start_list() { rm -f started go finished; me mosrun "$1" -S1 commands & waitfor test -e started; }
end_list() { : >go; wait $!; [ "$(xargs <finished)" = "1 2 3" ]; }
exits 0 mos up host2
start_list -2
exits 1 mos down
says "list of commands"
end_list
start_list -b
exits 0 mos down
end_list
# The Python hook of -b is not part of the cluster.
rm -r .cache/mos
echo "lists finish"

exits 0 mos up host2
start_job
migrate_job 2
kill -STOP "$(cat "$(etc 1)/var/mosd.pid")"
rm "$(etc 2)/var/mosd.sock"
on 2 hostname renamed
exits 0 mos down
says "waiting for mosd to respond"
end_job
is_clean 1 2
echo "unresponsive daemons are replaced"

exits 0 mos up host2
start_job
echo required >"$(etc 2)/encryption"
for node in 1 2; do kill_mosd $node; echo invalid >"$(etc $node)/ports"; done
exits 1 mos down
says "jobs are running.*ports.*--force"
end_job
waitfor is_idle 1
exits 0 mos down
is_clean 1 2
echo "a node that cannot start is removed"

exits 0 mos up host2
start_job
migrate_job 2
ip link set port2 down
exits 1 env MOS_SSH=false mos down
says "waiting for process $job (sh) on 10.88.0.2"
says "does not respond.*--force"
exits 0 env MOS_SSH=false mos down --force
says "warning: process $job"
[ ! -e "$(etc 1)" ]
echo "a dead host is not awaited"
