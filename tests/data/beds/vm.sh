# Runs a command of this machine in a virtual machine that has kernel TLS and no network device.
#
#     sh tests/data/beds/vm.sh KERNEL COMMAND [ARGUMENT...]
#
# KERNEL is a directory from .ci/fetch-kernels. The VM sees /usr, /etc, the current directory and
# the directories in VM_SHARE read-only, and a copy of the directory VM_COPY. Everything else is on
# a temporary disk. The exit status is the command's. Needs root.
#
# The VM's clock counts instructions, so that neither emulation nor load on this machine causes
# timeouts. VM_OPTIONS replaces that qemu option, for example with "-smp 2", and VM_CPU the CPU model.
set -eu
if [ -z "${VM_DIR:-}" ]; then
    VM_DIR=$(mktemp -d)
    export VM_DIR
    trap 'rm -rf "$VM_DIR"' EXIT
    trap 'kill -KILL $!; wait; exit 1' INT TERM
    # The mounts and all processes end with these namespaces.
    unshare --mount-proc --pid --kill-child sh "$0" "$@" &
    wait $!
    exit
fi
kernel=$(realpath "$1")
shift
PATH=$PATH:/usr/sbin:/sbin:/usr/libexec:/usr/lib/qemu
root=$VM_DIR/initrd
quote() { for word; do printf "'%s' " "$(printf %s "$word" | sed "s/'/'\\\\''/g")"; done; }

mkdir -p "$root/bin" "$root/modules" "$root/dev" "$root/new" "$root/host"
cp -L "$(command -v busybox)" "$root/bin/"
find "$kernel" -name '*.ko*' >"$VM_DIR/modules"
add_module() { # after its dependencies, unless it is built in
    set -- "$1" "$(grep "/$(echo "$1" | tr _- ..)\.ko" "$VM_DIR/modules" | head -n 1)"
    [ -n "$2" ] && [ ! -e "$root/modules/$1" ] || return 0
    xz -dcf "$2" >"$root/modules/$1"
    for other in $(tr '\0' '\n' <"$root/modules/$1" | sed -n 's/^depends=//p' | tr , ' '); do
        add_module "$other"
    done
    echo "$1" >>"$root/order"
}
for module in virtio_pci virtio_blk virtio_net virtiofs crc32c_generic tls chacha chacha_generic \
    poly1305_generic chacha20poly1305 unix_diag tcp_diag udp_diag veth tun bridge sch_tbf loop squashfs; do
    add_module $module
done

number=0
for dir in /usr /etc "$PWD" ${VM_SHARE:-}; do
    number=$((number + 1))
    mkdir -p "$VM_DIR/share/$number"
    mount --bind -o ro "$dir" "$VM_DIR/share/$number"
    echo "mkdir -p $(quote "/new$dir"); mount --bind /host/$number $(quote "/new$dir")"
done >"$root/mounts"
if [ -n "${VM_COPY:-}" ]; then
    copy=$(quote "/new$VM_COPY")
    echo "cp -a $copy /new/copy; mount --bind /new/copy $copy" >>"$root/mounts"
fi

cat >"$root/command" <<END
export PATH=/usr/sbin:/usr/bin HOME=/root
cd $(quote "$PWD")
{ $(quote "$@"); echo \$? >/dev/ttyS1; } </dev/null 2>&1 | cat
/busybox poweroff -nf
END
cat >"$root/init" <<'END'
#!/bin/busybox sh
/bin/busybox --install -s /bin
mount -t devtmpfs dev /dev
while read -r module; do insmod "/modules/$module"; done </order
mount -t ext4 -o nobarrier /dev/vda /new; mount -t virtiofs -o ro host /host
cd /new
mkdir -p proc sys dev root run var/lib; mkdir -m 1777 tmp var/tmp
ln -s usr/bin usr/sbin usr/lib usr/lib64 .
. /mounts
mount -t proc proc proc; mount -t sysfs sys sys; mount -t devtmpfs dev dev
mount -t cgroup2 cgroup sys/fs/cgroup
mkdir dev/pts dev/shm; mount -t devpts pts dev/pts; mount -t tmpfs shm dev/shm
ln -s /proc/self/fd dev/fd; ln -s fd/0 dev/stdin; ln -s fd/1 dev/stdout; ln -s fd/2 dev/stderr
ip link set lo up; hostname localhost; stty -onlcr; ulimit -Hn 524288
cp /command /bin/busybox .
exec switch_root /new /bin/sh /command
END
chmod +x "$root/init"
(cd "$root" && find . | cpio -o -H newc --quiet) >"$VM_DIR/image"
truncate -s 8G "$VM_DIR/disk"
mkfs.ext4 -q -O ^has_journal "$VM_DIR/disk"

# virtiofsd writes a pid file to /run.
mount -t tmpfs run /run
virtiofsd --socket-path="$VM_DIR/socket" -o source="$VM_DIR/share" -o cache=always \
    -o announce_submounts --rlimit-nofile="$(ulimit -Hn)" 2>"$VM_DIR/log" &
until [ -S "$VM_DIR/socket" ]; do
    kill -0 $! || { cat "$VM_DIR/log"; exit 1; }
    sleep 0.05
done
# With random addresses, qemu would translate each program again on every exec.
fast="norandmaps mitigations=off tsc=reliable init_on_alloc=0"
qemu-system-x86_64 -M q35,memory-backend=ram -accel tcg ${VM_OPTIONS--icount shift=1} -m 3G \
    -cpu "${VM_CPU:-Westmere,+xsave,+xsaveopt,+rdtscp,+fsgsbase,+rdrand}" \
    -object memory-backend-memfd,id=ram,size=3G,share=on -nodefaults -display none -no-reboot \
    -serial stdio -serial "file:$VM_DIR/status" \
    -chardev "socket,id=fs,path=$VM_DIR/socket" -device vhost-user-fs-pci,chardev=fs,tag=host \
    -drive "file=$VM_DIR/disk,format=raw,if=virtio,cache=unsafe" \
    -kernel "$(find "$kernel" -name 'vmlinuz*' | head -n 1)" -initrd "$VM_DIR/image" \
    -append "console=ttyS0 quiet panic=-1 no_timer_check $fast" </dev/null
status=$(tr -d '\r' <"$VM_DIR/status")
exit "${status:-1}"
