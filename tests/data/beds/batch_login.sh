# Compares a batch job with a login under systemd and logind. Runs in the virtual machine of vm.sh,
# whose /etc it replaces. $1 is the mos binary.
set -eux
until_ok() { n=0; until "$@"; do n=$((n + 1)); [ $n -lt 200 ]; sleep 0.5; done; }
if [ "$1" != booted ]; then
    [ -x /busybox ] && [ -e /command ] || { echo "run this with vm.sh"; exit 1; }
    mkdir -p /tmp/etc/systemd/system /tmp/etc/mosix /home/ann
    cp -a /etc/passwd /etc/group /etc/pam.d /etc/security /etc/login.defs /etc/ld.so.cache /tmp/etc
    mount --bind /tmp/etc /etc; mount -t tmpfs local /usr/local; ln -s /run /var/run
    mkdir /usr/local/bin; "$1" --install /usr/local/bin >/dev/null
    cp "$0" /scenario; cp conf/mos-batch.service /etc/systemd/system; cd /etc
    echo ann:x:4711:4711::/home/ann:/bin/sh >>passwd; echo ann:x:4711: >>group
    echo 'ann:*:1:0:99999:7:::' >shadow; : >machine-id
    printf '[Login]\nRemoveIPC=yes\nUserStopDelaySec=0\n' >systemd/logind.conf
    echo "127.0.0.1 1" >mosix/mosix.map
    (umask 077; head -c 32 /dev/urandom | base64 >mosix/secret)
    printf '%s\n' "accept yes" "cgroup /sys/fs/cgroup/system.slice/mos-batch.service" \
        "enforce-memory yes" >mosix/batch.conf
    cd systemd/system; mkdir sysinit.target.wants
    for unit in /lib/systemd/system/sysinit.target.wants/*; do ln -s /dev/null "sysinit.target.wants/${unit##*/}"; done
    cat >scenario.service <<'END'
[Unit]
Wants=dbus.service systemd-logind.service mosd.service mos-batch.service
After=systemd-logind.service mosd.service
SuccessAction=exit-force
FailureAction=exit-force
[Service]
ExecStart=/bin/sh /scenario booted
LimitMEMLOCK=64M
StandardOutput=append:/log
END
    # This kernel's pidfds do not report an exit status. With mosd stopped, no zombie does either.
    /usr/local/bin/mos playground -n 1 -- sh -ec 'mosd=$(cat $MOSIX_ROOT/etc/mosix/var/mosd.pid)
        mosrun -q sh -c "kill -STOP $mosd; exit 9" || kill -CONT $mosd
        mosq wait 2>&1 | grep "status 9"'
    container=test unshare -pf --mount-proc /lib/systemd/systemd --unit=scenario.service --show-status=no || :
    cat /log; grep -qx passed /log; exit
fi

cd /tmp
ann() { setpriv --reuid 4711 --regid 4711 --clear-groups "$@"; }
until_ok ann mosbatch true
probe='id; test -w $XDG_RUNTIME_DIR && echo $XDG_RUNTIME_DIR'
[ "$(ann env XDG_RUNTIME_DIR=/missing mosbatch sh -c "$probe")" = "$(runuser -l ann -c "$probe")" ]
[ "$(ann mosbatch sh -c 'ulimit -l')" = 65536 ]

ann mosbatch sh -c ': >/dev/shm/job; until [ -e go ]; do sleep 1; done; test -e /dev/shm/job' &
until_ok test -e /dev/shm/job
runuser -l ann -c true; systemctl restart mosd; until_ok ann mosbatch -q true
: >go; wait $!
# This shows that logind does remove it, and that the job's session has ended.
until_ok test ! -e /dev/shm/job

ann mosbatch -q -m100 dd if=/dev/zero of=/dev/null bs=50M count=1
ann mosbatch -q -m30 dd if=/dev/zero of=/dev/null bs=50M count=1 && exit 1
mosq history | grep out-of-memory

echo 'ann:*:1:0:99999:7::2:' >/etc/shadow
ann mosbatch true 2>&1 | grep expired
echo passed
