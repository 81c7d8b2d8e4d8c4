# Two machines joined by a cable: namespaces of network, processes and mounts of their own. Run by tests/support/bed.rs under
# unshare(1): $1 is a scratch directory, $2 the scenario that is then run here, on machine 1. All processes end with this one.
#
# For scenarios: on2 CMD… runs a command on machine 2; the cable is the interface "cable" here; waitfor CMD… waits until it succeeds.
. "${0%/*}/bed.sh"
run_mos_without_capabilities

new_machine
machine2=$init
on2() { nsenter -t "$machine2" -n -m -p env MOSIX_ROOT="$D/node-2" "$@"; }

ip link set lo up
on2 ip link set lo up
ip link add cable type veth peer name cable netns "$machine2"
ip addr add 10.87.0.1/24 dev cable
on2 ip addr add 10.87.0.2/24 dev cable
ip link set cable up
on2 ip link set cable up

for node in 1 2; do
    configure_node "$D/node-$node"
    # Small: a scenario may fill it.
    mount -t tmpfs -o size=64k var "$etc/var"
    echo "10.87.0.1 2" >"$etc/mosix.map"
    echo "1 10.87.0.1 2" >"$etc/userview.map"
    echo "10.87.0.$node" >"$etc/mosip"
done
export MOSIX_ROOT="$D/node-1"
mosd -f --no-balance >"$D/mosd-1" 2>&1 &
on2 mosd -f --no-balance >"$D/mosd-2" 2>&1 &
alive() { mosrun -r10.87.0.2 true; }
waitfor alive

. "$scenario"
