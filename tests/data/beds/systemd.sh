# mosd.service under this machine's systemd, in a virtual machine without a network device.
# $1 is a scratch directory with the binary mos, and $2 an unpacked kernel.
#
# The service is node 1. Node 2, the home of its guests, is ordered before the network, so at
# shutdown it sees what another machine would see when node 1 goes offline.
set -eu
mkdir "$1/root"; cd "$1/root"
mkdir -p usr/bin usr/lib proc sys dev run tmp etc/mosix etc/systemd/system node2/etc
ln -s usr/bin bin; ln -s usr/lib lib
../mos --install /usr/bin --root . >/dev/null
programs=$(ls /lib/systemd/systemd /lib/systemd/systemd-executor /bin/systemctl 2>/dev/null || :)
for file in $programs $(ldd $programs | grep -o '/[^ ]* (' | tr -d ' (' | sort -u); do
    install -D "$file" ".$file"
done
cp -L "$(command -v busybox)" bin/busybox
for name in $(bin/busybox --list); do [ -e "bin/$name" ] || ln -s busybox "bin/$name"; done
ln -s lib/systemd/systemd init
touch etc/os-release etc/machine-id

echo "127.0.0.1 2 p" >etc/mosix/mosix.map
echo "1 127.0.0.1 2" >etc/mosix/userview.map
(umask 077; head -c 32 /dev/urandom | base64 >etc/mosix/secret)
cp -a etc/mosix node2/etc/
echo 127.0.0.2 >node2/etc/mosix/mosip

units=etc/systemd/system
for name in sysinit basic shutdown; do
    printf '[Unit]\nDefaultDependencies=no\n' >$units/$name.target
done
printf '[Unit]\nDescription=Network\n' >$units/network-online.target
printf '[Unit]\nWants=mosd.service home.service\n' >$units/default.target
printf '[Unit]\nDefaultDependencies=no\nRequires=shutdown.target\n' >$units/reboot.target
cat >$units/home.service <<'END'
[Unit]
Before=network-online.target
[Service]
Environment=MOSIX_ROOT=/node2 HOME=/tmp
ExecStart=/bin/sh /scenario
ExecStop=/bin/sh /verdict
ExecStopPost=/bin/poweroff -nf
StandardOutput=tty
END

cat >scenario <<'END'
set -ex
until_ok() { n=0; until "$@"; do n=$((n + 1)); [ $n -lt 200 ]; sleep 1; done; }
both_remote() { [ "$(mosps -A | grep -c ' 1  *here .*sleep')" = 2 ]; }
mosd
until_ok mosrun -L -1 true
mosrun -L -1 sleep 10000 &
mosrun -L -1 sleep 10000 &
until_ok both_remote
systemctl restart mosd
until_ok mosctl doctor
both_remote
touch /tmp/restarted
systemctl start --no-block reboot.target
wait
END
cat >verdict <<'END'
mosps -A | tee /tmp/processes
[ -e /tmp/restarted ] && [ "$(grep -c ' here  *here .*sleep' /tmp/processes)" = 2 ] && echo passed
END

find . | cpio -o -H newc -R 0:0 --quiet >../image
exec qemu-system-x86_64 -M q35 -accel tcg -cpu Haswell-noTSX -m 384 -nodefaults -display none \
    -no-reboot -serial stdio -kernel "$2"/boot/vmlinuz* -initrd ../image \
    -append "console=ttyS0 quiet panic=-1 no_timer_check systemd.show_status=no" </dev/null
