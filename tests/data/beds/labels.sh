# A user whose AppArmor label differs from mosd's gets no privileges, and is told why.
# Changes kernel settings, so it runs only under vm.sh. Arguments: mos, apparmor_parser.
[ -e /busybox ] && [ -e /command ] || exit 2
fail() { echo "FAILED: $*"; cat /tmp/said; exit 1; }
if [ $# = 2 ]; then
    mount -t securityfs none /sys/kernel/security
    echo 'profile job flags=(attach_disconnected) { file, capability, network, signal, ptrace, unix, }' |
        "$2" -qKa || fail "loading the profile"
    echo 2 >/proc/sys/kernel/yama/ptrace_scope
    cp "$1" /tmp/mos; cp "$0" /tmp/labels.sh; cd /tmp
    exec /tmp/mos playground -n 2 --no-balance -- sh /tmp/labels.sh
fi
chmod a+rx "$MOSIX_ROOT" "$MOSIX_ROOT/.."
user="setpriv --reuid 65534 --regid 65534 --clear-groups"
labelled="$user --apparmor-profile job"
migrates() {
    "$@" mosrun sleep 600 &
    until grep -qx sleep /proc/$!/comm; do kill -0 $! || fail mosrun; sleep 0.1; done
    mosmigrate --wait $! 2 >said 2>&1
    set -- $?
    kill $! || fail "the job was lost"
    return "$1"
}
$user mos check >said && grep '^ok privileges delegated' said || fail "check with mosd's label"
migrates $user || fail "migration with mosd's label"
! $labelled mos check >said && grep '^!! .*security labels differ' said || fail "check with another label"
! migrates $labelled && grep 'did not delegate' said || fail "migration with another label"
echo 1 >/proc/sys/kernel/yama/ptrace_scope
migrates $labelled || fail "the suggested remedy"
echo passed
