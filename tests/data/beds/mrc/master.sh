# The user's ssh configuration shares connections.
. "${scenario%/*}/common.sh"
echo "SetEnv MOS_NETWORK_TIMEOUT=9" >>/etc/ssh/sshd_config
export MOS_NETWORK_TIMEOUT=9
target 2
work tester
printf '%s\n' "ControlMaster auto" "ControlPath ~/.ssh/master" >>/etc/ssh/ssh_config
# start NAME: a job that runs until the file NAME is removed.
start() {
    mrc host2 sh -c ': >$0; while [ -e $0 ]; do sleep 0.2; done' "$1" 2>errors &
    waitfor test -e "$1"
}

# The end of one job does not end another.
start first
first=$!
start second
rm first
wait $first
rm second
wait $!

# Jobs share a persistent master, notice its failure, and then bypass it.
echo "ControlPersist yes" >>/etc/ssh/ssh_config
as tester ssh host2 true
start third
expect 0 3 grep -c ^Accepted "$D/sshd-2"
ip -4 addr flush dev lan
ip addr add 10.88.0.9/24 dev lan
wait $! && exit 1
expect 0 "*lost the connection*" cat errors
expect 0 host2 mrc host2 hostname
