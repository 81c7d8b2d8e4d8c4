# mos up --system. Each machine gets a root directory of its own, so nothing is installed outside
# the bed. Machine 3 has a stand-in for systemctl.
. "${scenario%/*}/up_common.sh"
for number in 2 3; do
    machine $number
    on $number sh -ec 'mkdir /tmp/root; mount -n -t tmpfs -o mode=755 root /tmp/root; cd /tmp/root
        mkdir -p etc old tmp var/tmp
        for dir in bin sbin lib lib64 usr dev proc sys run; do
            mkdir $dir
            mount -n --rbind /$dir $dir
        done
        mount -n -t tmpfs -o mode=755 local usr/local
        cp -a /etc/passwd /etc/group /etc/hosts /etc/nsswitch.conf /etc/ssh etc
        pivot_root . old
        mkdir /usr/local/bin /usr/local/sbin'
done
on 3 sh -ec 'mount -n -t tmpfs -o mode=755 run /run
    mkdir -p /run/systemd/system /run/sshd /run/home
    mount -n --bind /old/run/home /run/home
    install -m 755 /dev/stdin /usr/local/sbin/systemctl' <<'END'
#!/bin/sh
echo "$*" >>/tmp/systemctl
case $1 in
restart) $(sed -n 's/^ExecStart=//p' /usr/local/lib/systemd/system/mosd.service) >/tmp/log 2>&1 & ;;
disable) kill "$(cat /etc/mosix/var/mosd.pid)"; flock /etc/mosix/var/mosd.pid true ;;
esac
END
files() { for number in 2 3; do on $number find / /usr/local -xdev ! -path '/tmp/*' | sort; done; }
files >"$D/before"

exits 1 ssh host2 /run/bed/bin/mos up --system host3
says "needs root"
user=root
exits 0 ssh host2 /run/bed/bin/mos up --system host3
says "node 1 .*without systemd"
says "node 2 .* migrated there and back"
[ "$(as tester ssh host3 mosrun -L -1 id -u)" = 2003 ]
echo installed

exits 0 ssh host2 mos down --system
files | diff "$D/before" -
is_clean 2 3
on 3 cat /tmp/systemctl
