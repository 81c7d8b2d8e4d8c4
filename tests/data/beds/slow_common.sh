# Gives the cable of two_machines.sh a round trip of 30 ms and 50 Mbit/s, and restarts the nodes
# with one CPU each and automatic migration. $pin1 and $pin2 may hold taskset commands for them.
cd "$D"
export MOS_PROGRAMS="$D/history"
sed "s/100e-6/15e-3/; s/8e-9/160e-9/" "${scenario%/*}/delay.c" | gcc -O1 -I"${scenario%/*}" -o delay -xc -
./delay >/dev/null 2>&1 &
waitfor ip link set relay txqueuelen 10000 up
for setting in ip_forward=1 ip_early_demux=0 conf/all/accept_local=1 conf/all/rp_filter=0 \
    conf/relay/rp_filter=0 conf/cable/rp_filter=0; do
    echo "${setting#*=}" >"/proc/sys/net/ipv4/${setting%=*}"
done
ip route add default dev relay src 10.87.0.1 table 7
ip rule add priority 1 iif lo to 10.87.0.2 lookup 7
for protocol in 6 17; do ip rule add priority 2 iif cable ipproto $protocol lookup 7; done
ip rule add priority 3 lookup local
ip rule del priority 0

stop='pid=$MOSIX_ROOT/etc/mosix/var/mosd.pid; kill $(cat $pid); flock $pid true'
sh -c "$stop"
on2 sh -c "$stop"
log=MOS_LOG=info,mos::node::sched=debug
env $log ${pin1:-} mosd -f --cpus 1 >mosd-1 2>&1 &
on2 env $log ${pin2:-} mosd -f --cpus 1 >mosd-2 2>&1 &
waitfor alive
