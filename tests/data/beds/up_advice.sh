# Names, ports and messages of a personal cluster.
. "${scenario%/*}/up_common.sh"
machine 2
machine 3
home=/run/home/tester
# Runs the last quoted command in the output.
follow() { exits 0 sh -c "$(sed -n 's/.*"\(.*mos down[^"]*\)".*/\1/p' "$D/out" | grep -m 1 . || echo false)"; }
port() { sed -n 's/^tcp //p' "$(etc "$1")/ports"; }

printf 'Host big\nHostName host2\nHost far?\nProxyJump stranger@host3\n' | me tee $home/.ssh/config >/dev/null
exits 1 mos up far1 far2 far3 far4 far5
says "far5: not tried: the login to the jump host failed"
[ "$(grep -c '^Invalid user stranger' "$D/sshd-3")" = 1 ] || fail "repeated logins"
echo "a jump host sees one failed login"

exits 0 mos up tester@big
for name in big tester@big; do [ "$(me mosbatch -r $name hostname)" = host2 ]; done
me mkdir $home/work
(cd $home/work; exits 127 mosbatch -2 true; says -E/DIR; exits 0 mosbatch -2 -E/ true)
echo "names select nodes"

taken=$(port 1)
on 3 perl -MIO::Socket -e '$s = IO::Socket::INET->new(LocalPort => shift, Listen => 1) or die;
    open F, ">/tmp/bound"; sleep' "$taken" &
waitfor on 3 test -e /tmp/bound
start_job
migrate_job 2
exits 1 mos up host3
says "host3: another program uses port $taken; .* no job is running"
end_job
exits 0 mos up host3
[ "$(port 2)" != "$taken" ]
echo "a port in use is avoided"

kill_mosd 2
exits 1 mosctl doctor
says "^2  *big: "
says "run mos up"
lacks " /etc/mosix"
follow
is_clean 2
exits 1 env MOS_SSH=false mos down
says '"mos down --force host3"'
exits 0 env MOS_SSH=false mos down --force
exits 1 mos up host3
follow
is_clean 3 1
echo "advice works"
