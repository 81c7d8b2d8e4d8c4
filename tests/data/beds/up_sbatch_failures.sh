# Part of up_sbatch.sh: the network, a node and the controller's state are lost.
start_pool '-t 60 -w host2'
continues
ip link set port2 nomaster
dismiss
# A guest takes its home for unreachable after the network timeout.
sleep 55
ip link set port2 master lan
continues
finish pool
lacks lost
is_over
echo "a draining node waits for home"

protection=--survive
start_pool '-t 60 -w host2'
continues
signal_node KILL '$1 > 1'
logs pool "was lost"
continues
echo "a killed node is replaced"

partition DOWN
dismiss
await has_jobs PENDING
pending=$(own_jobs PENDING)
# mos must not see the controller between its start and the other jobs.
manager=$(cat pool.pid)
kill -STOP "$manager"
stop_controller
rm -r $dir/state
start_controller -c
while [ "$(me sbatch --parsable --hold -J other -o /dev/null --wrap true)" -lt "$pending" ]; do :; done
kill -CONT "$manager"
continues
touch pool.end
ended pool 0
[ "$(squeue -h -n other -t PENDING | wc -l)" = "$pending" ] || fail "another job was cancelled"
scancel -n other
is_over
echo "an ID that is reused is not cancelled"
