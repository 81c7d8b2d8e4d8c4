# Usage: sh delay.sh ROUND-TRIP-SECONDS BITS-PER-SECOND
# Run on 10.87.0.1, passes both directions of its interface "cable" through delay.c, which is compiled
# in the current directory and runs until the PID namespace ends.
set -eu
gcc -O2 -o delay "${0%/*}/delay.c"
{ ./delay "$1" "$2" & } | read -r _
ip link set relay mtu "$(ip link show cable | grep -oP 'mtu \K\d+')" txqueuelen 10000 up

cd /proc/sys/net/ipv4
for file in ip_forward conf/all/accept_local; do echo 1 >$file; done
for file in ip_early_demux conf/*/rp_filter; do echo 0 >"$file"; done
ip route add default dev relay src 10.87.0.1 table 7
ip rule add priority 1 iif lo to 10.87.0.1 lookup local
ip rule add priority 2 iif lo to 10.87.0.0/24 lookup 7
for protocol in 6 17; do ip rule add priority 2 iif cable ipproto $protocol lookup 7; done
ip rule add priority 3 lookup local
ip rule del priority 0
