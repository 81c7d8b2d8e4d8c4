# mos up on a host whose logind kills processes at logout. Runs in the virtual machine of vm.sh,
# whose /etc it replaces. $1 is the mos binary.
set -eux
until_ok() { n=0; until "$@"; do n=$((n + 1)); [ $n -lt 200 ]; sleep 0.5; done; }
if [ "$1" != booted ]; then
    [ -x /busybox ] && [ -e /command ] || { echo "run this with vm.sh"; exit 1; }
    mkdir -p /tmp/etc/systemd/system; install -d -o 4711 /home/ann
    cp -a /etc/passwd /etc/group /etc/pam.d /etc/security /etc/login.defs /etc/ld.so.cache /tmp/etc
    mount --bind /tmp/etc /etc; ln -s /run /var/run
    cp "$1" /mos; cp "$0" /scenario; cd /etc
    echo ann:x:4711:4711::/home/ann:/bin/sh >>passwd; echo ann:x:4711: >>group
    echo 'ann:*:1:0:99999:7:::' >shadow; : >machine-id
    printf '[Login]\nKillUserProcesses=yes\nUserStopDelaySec=0\n' >systemd/logind.conf
    cd systemd/system; mkdir sysinit.target.wants
    for unit in /lib/systemd/system/sysinit.target.wants/*; do ln -s /dev/null "sysinit.target.wants/${unit##*/}"; done
    ln -s /dev/null polkit.service
    cat >scenario.service <<'END'
[Unit]
Wants=dbus.service systemd-logind.service
After=systemd-logind.service
SuccessAction=exit-force
FailureAction=exit-force
[Service]
ExecStart=/bin/sh /scenario booted
StandardOutput=append:/log
END
    container=test unshare -pf --mount-proc /lib/systemd/systemd --unit=scenario.service --show-status=no || :
    cat /log; grep -qx passed /log; exit
fi

ip netns add beta
ip link add lan type veth peer name lan netns beta
ip addr add 10.88.0.1/24 dev lan; ip link set lan up
ip netns exec beta sh -c 'ip addr add 10.88.0.2/24 dev lan; ip link set lan up; ip link set lo up'
printf '#!/bin/sh\nfor last; do :; done\nexec nsenter -n/run/netns/beta runuser -l ann -c "$last"\n' >/login
chmod +x /login
export HOME=/root MOS_SSH=/login
logged_out() { [ -z "$(loginctl list-sessions --no-legend)" ]; }

# An ordinary daemon does not survive.
pid=$(/login 'setsid sleep 1000 >/dev/null 2>&1 & echo $!')
until_ok test ! -e "/proc/$pid"

# Without polkit, only root can enable lingering.
/mos up beta >/out 2>&1 && exit 1
grep "loginctl enable-linger ann" /out
systemctl unmask polkit
/mos up beta
until_ok logged_out
/mos run -L -2 true
test -e /var/lib/systemd/linger/ann
/mos down
test ! -e /var/lib/systemd/linger/ann
echo passed
