# The user's ssh configuration shares connections. Host 2 has only ssh open.
. "${scenario%/*}/up_common.sh"
machine 2
machine 3
on 2 ip rule add dport 24000 prohibit
on 2 ip rule add sport 24000 blackhole
ssh_dir=/run/home/tester/.ssh
configure() {
    printf '%s\n' "ControlMaster auto" "ControlPath $ssh_dir/master-%h" "$@" | me tee $ssh_dir/config >/dev/null
}
# Existing connections become silent.
new_address() { ip -4 addr flush dev lan; ip addr add "$1/24" dev lan; }

configure
exits 0 mos up --port 24000 host2
says "relayed over ssh"
[ ! -e $ssh_dir/master-host2 ] || fail "the link is the master"
me ssh host2 'until [ -e logout ]; do sleep 0.1; done' &
waitfor test -e $ssh_dir/master-host2
exits 0 mos up
: >"$D/home-2/tester/logout"
wait $!
echo "a login does not wait for the link"

configure "ControlPersist yes"
exits 0 ssh host2 true
mv $ssh_dir/id_ed25519 $ssh_dir/hidden
exits 0 mos up
mv $ssh_dir/hidden $ssh_dir/id_ed25519
start_job
migrate_job 2
echo "a master replaces the key"

new_address 10.88.0.8
job_works "new address"
echo "a dead master is bypassed"

exits 0 ssh -O exit host2
configure "ControlPersist yes" "Host host2" "ProxyJump host3"
exits 0 ssh host3 true
new_address 10.88.0.9
job_works "jump host"
exits 0 mos down
end_job
is_clean 1 2
echo "so is that of a jump host"
