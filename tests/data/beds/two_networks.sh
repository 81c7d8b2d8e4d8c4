# Two physical clusters of two machines each, a and b. Each has a fast network of its own ("ib", 10.8.1.x and 10.8.2.x), and a slow one
# joins all four ("eth", 10.9.0.x). Maps are as the manual has them: within its physical cluster a node is known by its address in the fast
# network, outside by that in the slow one, of which the fast one, unreachable from there, is an alias. Run by tests/support/bed.rs under
# unshare(1): $1 is a scratch directory, $2 the scenario that is then run here, on machine a1. All processes end with this one.
#
# For scenarios: on NODE CMD… runs a command on a2, b1 or b2; waitfor CMD… waits until it succeeds; eth and ib are the interfaces of each.
. "${0%/*}/bed.sh"
run_mos_without_capabilities

on() {
    eval "machine=\$machine_$1 root=\$D/$1"
    shift
    nsenter -t "$machine" -n -m -p env MOSIX_ROOT="$root" "$@"
}

# A packet from an address to which there is another way is thrown away, as most distributions have it.
strict() {
    ip link set lo up
    for file in all default; do echo 1 >/proc/sys/net/ipv4/conf/$file/rp_filter; done
}

strict
ip link add eth type bridge
ip link set eth up
ip addr add 10.9.0.11/24 dev eth
for name in a2 b1 b2; do
    new_machine
    eval "machine_$name=$init"
    on $name ip link set lo up
    on $name sh -c 'for file in all default; do echo 1 >/proc/sys/net/ipv4/conf/$file/rp_filter; done'
    ip link add port-$name type veth peer name eth netns "$init"
    ip link set port-$name master eth up
done
ip link add ib type veth peer name ib netns "$machine_a2"
nsenter -t "$machine_b1" -n ip link add ib type veth peer name ib netns "$machine_b2"
on a2 ip addr add 10.9.0.12/24 dev eth
on b1 ip addr add 10.9.0.21/24 dev eth
on b2 ip addr add 10.9.0.22/24 dev eth
ip addr add 10.8.1.1/24 dev ib
on a2 ip addr add 10.8.1.2/24 dev ib
on b1 ip addr add 10.8.2.1/24 dev ib
on b2 ip addr add 10.8.2.2/24 dev ib
ip link set ib up
for name in a2 b1 b2; do on $name ip link set eth up; on $name ip link set ib up; done

for name in a1 a2 b1 b2; do
    configure_node "$D/$name"
    case $name in
    a?) printf '10.8.1.1 2 p\n10.9.0.21 2\n10.8.2.1=10.9.0.21\n10.8.2.2=10.9.0.22\n' >"$etc/mosix.map"
        printf '1 10.8.1.1 2\n3 10.9.0.21 2\n' >"$etc/userview.map" ;;
    b?) printf '10.8.2.1 2 p\n10.9.0.11 2\n10.8.1.1=10.9.0.11\n10.8.1.2=10.9.0.12\n' >"$etc/mosix.map"
        printf '3 10.8.2.1 2\n1 10.9.0.11 2\n' >"$etc/userview.map" ;;
    esac
done
export MOSIX_ROOT="$D/a1"
mosd -f --no-balance >"$D/mosd-a1" 2>&1 &
for name in a2 b1 b2; do on $name mosd -f --no-balance >"$D/mosd-$name" 2>&1 & done
see() { "$@" mosmon -t | grep -q "$count of 4 nodes"; }
count=4
waitfor see env
for name in a2 b1 b2; do waitfor see on $name; done

# For shortcuts: a program for Perl that reads numbers in order and says the last one, and a wait until the cable from b1 to b2 has carried 2 MB more.
checks='while (<STDIN>) { $_ == ++$n or die "$_ for $n" } print "$n\n"'
carried() { on b2 cat /proc/net/dev | awk '$1 == "ib:" { print $2 }'; }
has_carried() { [ "$(carried)" -gt "$1" ]; }
is_direct() { waitfor has_carried $(($(carried) + 2000000)); }

. "$scenario"
