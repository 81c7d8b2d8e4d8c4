# Five machines on a switch, made of namespaces like those of two_machines.sh. The scenario runs on machine 1, in $D.
#
# on N CMD...   runs a command on machine N
# isolate N...  moves machines to a network of their own, without any error for senders
# rejoin N...   undoes that
# crash N       ends machine N without a packet, and boot N starts it again
. "${0%/*}/bed.sh"
run_mos_without_capabilities
cd "$D"
export MOSIX_ROOT="$D/node-1" MOS_LOG_FILE="$D/log"

create() { new_machine; echo "$init" >"init-$1"; }
on() (
    machine=$1; shift
    [ "$machine" != 1 ] || exec "$@"
    exec nsenter -t "$(cat "init-$machine")" -n -m -p env -C "$D" MOSIX_ROOT="$D/node-$machine" "$@"
)
isolate() { for port; do on switch ip link set "port$port" master apart; done; }
rejoin() { for port; do on switch ip link set "port$port" master lan; done; }
start_mosd() { on "$1" mosd -f --no-balance >>"mosd-$1" 2>&1 & }
crash() {
    on switch ip link del "port$1"
    kill -9 "$(cat "init-$1")"
    waitfor test ! -e "/proc/$(cat "init-$1")"
}
boot() {
    if [ "$1" = 1 ]; then echo $$ >init-1; else create "$1"; fi
    ip link add cable address "02:00:00:00:00:0$1" netns "$(cat "init-$1")" type veth peer name "port$1" netns "$(cat init-switch)"
    on "$1" sh -c "ip link set lo up; ip addr add 10.87.0.$1/24 dev cable; ip link set cable up"
    on switch ip link set "port$1" master lan up
    start_mosd "$1"
}

# job NAME CMD... starts a job, whose output is in NAME.out and NAME.err, and waits for its first output.
job() {
    name=$1; shift
    env --default-signal=INT "$@" >"$name.out" 2>"$name.err" </dev/null &
    echo $! >"$name.pid"
    waitfor test -s "$name.out"
}
# Waits for a job, and sets $status.
finish() { waitfor sh -c "! ps -o stat= -p $(cat "$1.pid") | grep -v Z # $1"; status=0; wait "$(cat "$1.pid")" 2>/dev/null || status=$?; }
fail() { echo "$*"; tail -n 5 ./*.err; tail -n 40 log; exit 1; }

create switch
for bridge in lan apart; do on switch ip link add $bridge up type bridge; done
for node in 1 2 3 4 5; do
    configure_node "node-$node"
    echo "10.87.0.1 5" >$etc/mosix.map
    echo "1 10.87.0.1 5" >$etc/userview.map
    echo "10.87.0.$node" >$etc/mosip
    printf 'accept yes\nroot yes\n' >$etc/batch.conf
    boot $node
done
for node in 2 3 4 5; do waitfor mosrun -$node true; done

. "$scenario"
