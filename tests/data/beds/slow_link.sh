# Placement on two one-CPU nodes that are 30 ms and 50 Mbit/s apart.
cd "$D"
export MOS_PROGRAMS="$D/history"
sh "${scenario%/*}/delay.sh" 30e-3 50e6

stop='pid=$MOSIX_ROOT/etc/mosix/var/mosd.pid; kill $(cat $pid); flock $pid true'
sh -c "$stop"
on2 sh -c "$stop"
log=MOS_LOG=info,mos::node::sched=debug
env $log mosd -f --cpus 1 >mosd-1 2>&1 &
on2 env $log mosd -f --cpus 1 >mosd-2 2>&1 &
waitfor alive

migrations() { grep -c "migrated from node $1" mosd-1 || :; }
has_migrated() { [ "$(migrations "$1")" -gt "$2" ]; }

mosrun -b python3 "${scenario%/*}/slow_pool.py" 1000 5 &
waitfor grep "link to 10.87.0.2" mosd-1
# A busy machine can only make the link seem slower.
awk '/link to/ { exit !($(NF - 3) >= 30 && $(NF - 1) <= 60) }' mosd-1
echo measured

[ "$(mosbestnode)" = 10.87.0.1 ]
echo "new programs start at home"

waitfor has_migrated 1 0
echo "a worker leaves"
: >chatty
waitfor has_migrated 2 0
echo "it returns for its syscalls"
