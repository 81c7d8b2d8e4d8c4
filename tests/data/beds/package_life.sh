# Run by packages.sh in a private root. $1 is deb or rpm. The package provides node 1; node 2 is the
# home of a guest that must survive the upgrade and the removal.
set -eux
[ "$(stat -f -c %T /)" = overlayfs ]
[ -d /run/old ]
until_ok() { n=0; until "$@"; do n=$((n + 1)); [ $n -lt 600 ]; sleep 0.1; done; }
at2() { MOSIX_ROOT=/tmp/node2 /tmp/packages/mos "$@"; }
guest_is() { at2 ps | grep "^ *$guest .* $1 *here "; }
# stub COMMAND SCRIPT
stub() { rm -f "$1"; printf '#!/bin/sh\n%s\n' "$2" >"$1"; chmod +x "$1"; }
rm -rf /usr/sbin/policy-rc.d /etc/mosix /freeze /private

# No init system runs here. The .deb sees SysV init, and the RPM a stand-in for systemd.
if [ "$1" = deb ]; then
    stub /sbin/runlevel 'echo N 2'
    install() { dpkg -i "mos_$1_amd64.deb"; [ -z "$(dpkg --verify mos | grep -v ^missing)" ]; }
    files() { dpkg -L mos; }
    remove() { dpkg -r mos; dpkg -P mos; }
else
    mkdir -p /run/systemd/system
    tar -xzf mos-1.0-x86_64.tar.gz mos-1.0/etc
    stub /usr/bin/systemctl 'init=/tmp/packages/mos-1.0/etc/init.d/mosix
        case $* in
        daemon-reload) ;;
        "try-restart mosd.service") $init try-restart ;;
        "disable --now mosd.service") $init stop ;;
        *) exit 1 ;;
        esac'
    # The RPM database is empty, so nothing in it provides /bin/sh.
    install() { rpm -U --nodeps "mos-$1-1.x86_64.rpm"; rpm -V --nodeps mos; }
    files() { rpm -ql mos; }
    remove() { rpm -e mos; }
fi

install 1.0
[ ! -e /etc/mosix ]
mkdir -p /etc/mosix /tmp/node2/etc
echo "127.0.0.1 2 p" >/etc/mosix/mosix.map
echo "1 127.0.0.1 2" >/etc/mosix/userview.map
(umask 077; head -c 32 /dev/urandom | base64 >/etc/mosix/secret)
cp -a /etc/mosix /tmp/node2/etc/
echo 127.0.0.2 >/tmp/node2/etc/mosix/mosip
at2 mosd
[ ! -e /private ]
(umask 077; mosd)
until_ok mosctl doctor

# The documented ports are the only ones, and the default directories work for ordinary users.
[ "$(ss -Hltun | awk '{ sub(/.*:/, "", $5); print $1, $5 }' | sort -u | xargs)" = "tcp 253 udp 253" ]
[ "$(stat -c %a /freeze /private | xargs)" = "700 1777" ]
user="setpriv --reuid 65534 --regid 65534 --clear-groups"
$user mosrun -X /var/tmp dd if=/dev/zero of=/var/tmp/large bs=1M count=12
$user mosrun sleep 1000 &
until_ok mosmigrate --wait $! freeze
mosmigrate --wait $! continue
kill $!
chmod 755 /private
$user mosctl doctor | grep "chmod 1777 /private"

MOSIX_ROOT=/tmp/node2 ./mos run -L -1 sleep 1000 &
guest=$!
until_ok guest_is 1
old=$(cat /etc/mosix/var/mosd.pid)
install 1.1
[ "$(cat /etc/mosix/var/mosd.pid)" != "$old" ]
until_ok mosctl doctor
guest_is 1

files | grep mos >/tmp/files
remove
until_ok guest_is here
[ -z "$(ss -Hltn src 127.0.0.1)" ]
[ -z "$(ls -d $(cat /tmp/files) /freeze /private /etc/rc?.d/*mosix 2>/dev/null)" ]
[ -e /etc/mosix/secret ]
kill $guest "$(cat /tmp/node2/etc/mosix/var/mosd.pid)"
flock /tmp/node2/etc/mosix/var/mosd.pid true
