# Processes that outlive the job, and interrupts without a network.
. "${scenario%/*}/common.sh"
echo "SetEnv MOS_NETWORK_TIMEOUT=9" >>/etc/ssh/sshd_config
target 2
work tester
mrc host2 sh -c 'exec >late 2>&1
    (while [ -e /proc/$$ ]; do sleep 0.1; done; seq 50000 | sort -n) &' 2>/dev/null
seq 50000 | cmp - late
expect 0 "*killing*: tail" mrc host2 sh -c 'tail -f late >/dev/null 2>&1 &'
expect 255 "*waiting*killing*: tail*incomplete*" mrc host2 sh -c 'tail -f late >log 2>&1 &'
is_clean 2

# A job may take longer to handle a signal than the target has to answer.
expect 4 "" mrc host2 sh -c 'trap "sleep 6; exit 4" TERM; sleep 999 & : >ready; wait' &
waitfor test -e ready
kill "$(pgrep -x mrc)"
wait $!

# One job has input that fills the connection, and one has a terminal.
expect 255 "*does not answer*" as tester sh -c '
    echo $$ >pid; exec mrc -i host2 sh -c ": >first; cat >/dev/null" </dev/zero' &
first=$!
{ waitfor test -e cut; printf '\3\3'; } | expect 0 "*does not answer*" as tester python3 -c '
import pty; pty.spawn(["mrc", "host2", "sh", "-c", ": >second; sleep 999"])' &
waitfor test -e first -a -e second
ip link set port2 nomaster
: >cut
kill "$(cat pid)"
wait $first
wait $!
