# Doctor finds all faults in one run, on this node and on others, and gives the right remedies.
cd "$MOSIX_ROOT"
root2=$(mos at 2 printenv MOSIX_ROOT); etc2=$root2/etc/mosix
doctor() { mosctl doctor >said; [ $? = $1 ] || fail "status is not $1: $(cat said)"; }
# says PROBLEM [REMEDY]
says() { grep -A1 -e "$1" said | grep -q -e "${2:+-> $2}" || fail "$*: $(cat said)"; }
mos at 2 mosctl shutdown
until_ok sh -c 'mosctl localstatus | grep "1 of 2"'
doctor 1
says '^2 .*turned off' 'run mossetpe'
! grep UDP said || fail "a firewall is blamed"
mos at 2 mossetpe
doctor 0

printf '\357\273\277max-running 0\r\nweight root 2' >etc/mosix/queue.conf
printf 'weight 0 2 # root\nmax-running 0\n' >$etc2/queue.conf
echo "root yes" >$etc2/batch.conf
echo "9 127.0.0.9 1" >>etc/mosix/userview.map
doctor 0
says '^Note: "max-running 0"'
says '^Note: the weights .* no effect'
says '^Note: node 9 of userview.map'
says '^Note: node 2: "root yes"'
says '^Note: .* do not accept batch jobs.*: 2$'

rm $etc2/queue.conf; rmdir $root2/freeze
printf 'OC %s\nG %s\n' $root2/none $etc2/ports >$etc2/private.conf
echo avx3 >$etc2/hidefeatures; : >$etc2/.log_mosrun
echo /proc >etc/mosix/freeze.conf
doctor 1
says '^2 .*queue policies differ' 'use the same'
says '^2 .*freeze directory .* does not exist' "mkdir .*$root2/freeze"
says '^2 .*private-file directory .* does not exist' "mkdir .*$root2/none"
says '^2 .*ports is not a directory'
says '^2 .*unknown CPU feature "avx3"'
says '^2 .*jobs are not logged'
says '^here .*/proc is not writable'
[ "$(grep -c -e '->' said)" = 7 ] || fail "$(cat said)"

mos at 2 "$conf/mosix.init" stop
printf 'privileged -nobody\nurgent many\n' >etc/mosix/queue.conf
echo "accept maybe" >etc/mosix/batch.conf; echo fast >etc/mosix/speed
echo always >etc/mosix/encryption
finds_invalid_files() {
    doctor 1
    says "^here .*encryption:1"
    for place in 'queue.conf:1: user' queue.conf:2 batch.conf:1 speed:1; do says "^here .*$place"; done
}
finds_invalid_files
says '^2 .*nothing is listening' "start mosd .*port $(sed -n 's/^tcp //p' etc/mosix/ports) "
"$conf/mosix.init" stop
finds_invalid_files
says '^here .*mosd is not responding' 'start it'
