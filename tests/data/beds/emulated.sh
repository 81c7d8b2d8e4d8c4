# Adds emulated machines to the bed sshd.sh, which root must run. KERNEL is as for vm.sh.
#
#   emulate N CPU   starts machine N with this CPU model of qemu; it can read /run/bed
#   at N COMMAND    runs a shell command there as tester, in the home directory
#   power_off N
beds=$(realpath "${0%/*}")
cat >/run/bed/boot <<'END'
for file in passwd group; do mount --bind /run/bed/$file-1 /etc/$file; done
for file in hosts nsswitch.conf shadow ssh; do mount --bind /run/bed/$file /etc/$file; done
install -D -m 600 /etc/ssh/user_key /run/home/tester/.ssh/id_ed25519
chown -R tester:tester /run/home/tester
echo hpet >/sys/devices/system/clocksource/clocksource0/current_clocksource
mkdir -m 755 /run/sshd /run/home/root
hostname host$1; ip addr add 10.88.0.$1/24 dev eth0; ip link set eth0 up
exec /usr/sbin/sshd -D -e
END

emulate() {
    ip tuntap add "port$1" mode tap
    ip link set "port$1" master lan up
    network="-netdev tap,id=lan,ifname=port$1,script=no,downscript=no"
    network="$network -device virtio-net-pci,netdev=lan,mac=02:00:00:00:00:0$1,romfile="
    (cd /run/bed && TMPDIR=$D VM_CPU=$2 VM_OPTIONS=$network exec sh "$beds/vm.sh" "$KERNEL" sh -e boot "$1") >"$D/sshd-$1" 2>&1 &
    echo $! >"/run/bed/vm-$1"
    waitfor grep -q "listening on 0.0.0.0" "$D/sshd-$1"
    # It has booted with the time in whole seconds, which mos up would report.
    { waitfor test -s "$D/clock-$1"; date +@%s.%N; } |
        ssh -q "root@host$1" 'date; read -r now; date -s "$now"' >"$D/clock-$1"
}

at() { as tester ssh -q "host$1" "PATH=/run/bed/bin:\$PATH; $2"; }

power_off() { kill "$(cat "/run/bed/vm-$1")"; }
