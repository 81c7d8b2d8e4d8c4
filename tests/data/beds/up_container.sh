# mos up --join as root, with the capabilities that containerd and Docker grant by default.
. "${scenario%/*}/up_joins.sh"
ln -s home-1 "$D/home-2"
bare_machine 2 /bin/sh 2001
default=-all,+chown,+dac_override,+fowner,+fsetid,+kill,+setgid,+setuid,+setpcap
default=$default,+net_bind_service,+net_raw,+sys_chroot,+mknod,+audit_write,+setfcap
pod() { on 2 env -u TMPDIR setpriv --inh-caps=-all --bounding-set "$@"; }

pod $default mos check >"$D/out" || fail "the check fails"
says "^-  capabilities.*CAP_SYS_PTRACE"
pod $default,+sys_ptrace mos check >"$D/out" || fail "the check fails"
says "^ok capabilities"
echo "the check names the capability"

for capabilities in $default -all; do
    start job 1 mos up --listen join -- -L -2 perl -e '$_ = "/proc/self/whereami"; print "on node ", syscall(2, $_, 0) > 0'
    logs job "run this on it"
    on 2 install -m 400 "$PWD/join" /tmp/secret
    pod $capabilities mos up --join /tmp/secret >node.log 2>&1 || fail "status $? with $capabilities"
    ended job 0
    says "on node 1"
done
echo "a guest runs"
