# Machines that run nothing but sshd, on one bridge. Run under unshare(1) like two_machines.sh: $1
# is a scratch directory with mos installed in bin, $2 the scenario, which runs on machine 1.
#
# Machine N is "hostN" at 10.88.0.N, on its interface "lan" (here: "portN"). It has its own network,
# mounts, pids, host name, accounts, /tmp, /var/tmp and /dev/shm, and cannot see $D.
# Everyone logs in with the same key. Homes are /run/home/USER, stored in $D/home-N/USER.
# If root runs the bed, the accounts are root and tester (uid 2000+N). Otherwise there is only
# tester, with the caller's uid.
#
# For scenarios:
#   machine N [SHELL [UID]]   starts machine N (2 to 9), with this login shell and uid of tester
#   bare_machine N ...        the same without sshd
#   on N CMD...               runs a command there without ssh, with the right to mount
#   as USER CMD...            runs a command here as one of $users
# sshd logs to $D/sshd-N. Its banner is the machine's /run/home/banner, if that exists.
. "${0%/*}/bed.sh"
PATH=$PATH:/usr/sbin:/sbin
unset MOSIX_ROOT MOS_SSH SSH_AUTH_SOCK TMPDIR XDG_CACHE_HOME XDG_STATE_HOME XDG_RUNTIME_DIR
if [ "$(id -u)" = 0 ]; then users="root tester"; else users=tester; fi

chmod 755 "$D"
mount -n -t tmpfs -o mode=755 run /run
mkdir -m 755 /run/sshd /run/home /run/bed /run/bed/ssh /run/bed/bin
strip -o /run/bed/bin/mos "$(readlink -f "$D/bin/mosrun")"
/run/bed/bin/mos --install >/dev/null
PATH=/run/bed/bin:$PATH

# ssh-keygen needs an account.
echo "caller:*:$(id -u):$(id -g)::/:/bin/sh" >/run/bed/passwd
mount -n --bind /run/bed/passwd /etc/passwd
mount -n --bind /run/bed/ssh /etc/ssh
for key in host_key user_key; do ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/$key; done
echo "[host?]:2222,[10.88.0.?]:2222 $(cat /etc/ssh/host_key.pub)" >/etc/ssh/ssh_known_hosts
# The default key exchange takes ten times as much CPU time.
printf 'Port 2222\nBatchMode yes\nKexAlgorithms curve25519-sha256\n' >/etc/ssh/ssh_config
cat >/etc/ssh/sshd_config <<END
Port 2222
HostKey /etc/ssh/host_key
AuthorizedKeysFile /etc/ssh/user_key.pub
PasswordAuthentication no
StrictModes no
PidFile none
Banner /run/home/banner
Subsystem sftp internal-sftp
END
echo "127.0.0.1 localhost" >/run/bed/hosts
for i in 1 2 3 4 5 6 7 8 9; do echo "10.88.0.$i host$i"; done >>/run/bed/hosts
printf "%s: files\n" passwd group shadow hosts >/run/bed/nsswitch.conf
for file in hosts nsswitch.conf; do mount -n --bind /run/bed/$file /etc/$file; done

ip link set lo up
ip link add lan type bridge
ip link set lan address 02:00:00:00:00:01 up
ip addr add 10.88.0.1/24 dev lan

on() (
    number=$1
    shift
    [ "$number" != 1 ] || exec "$@"
    exec nsenter -t "$(cat "/run/bed/pid-$number")" -n -m -p -u "$@"
)

as() (
    export HOME="/run/home/$1" USER="$1" LOGNAME="$1"
    shift
    [ "$USER" != root ] || exec "$@"
    [ "$users" != tester ] || exec setpriv --inh-caps=-all --ambient-caps=-all "$@"
    exec setpriv --reuid tester --regid tester --clear-groups "$@"
)

# accounts N SHELL UID
accounts() (
    uid=$3 gid=$3
    [ "$users" != tester ] || uid=$(id -u) gid=$(id -g)
    printf '%s\n' "root:*:0:0::/run/home/root:$2" "tester:*:$uid:$gid::/run/home/tester:$2" \
        "sshd:*:99:65534::/run/sshd:/bin/false" "nobody:*:65534:65534::/:/bin/false" \
        >"/run/bed/passwd-$1"
    printf '%s\n' root:x:0: "tester:x:$gid:" nogroup:x:65534: >"/run/bed/group-$1"
    for user in $users; do
        install -D -m 600 /etc/ssh/user_key "$D/home-$1/$user/.ssh/id_ed25519"
    done
    chown -R "$uid:$gid" "$D/home-$1/tester"
    on "$1" sh -ec 'mount -n --bind "$1/home-$0" /run/home
        for file in passwd group; do mount -n --bind /run/bed/$file-$0 /etc/$file; done' "$1" "$D"
)

bare_machine() {
    # Process 1 is a shell, which reaps orphans.
    unshare --net --mount --uts --pid --fork --kill-child --mount-proc \
        sh -c ': >/run/bed/booted-$0; sleep infinity & wait' "$1" &
    waitfor test -e "/run/bed/booted-$1"
    pgrep -P $! >"/run/bed/pid-$1"
    ip link add "port$1" type veth peer name lan netns "$(cat "/run/bed/pid-$1")"
    ip link set "port$1" master lan up
    accounts "$1" "${2:-/bin/sh}" "${3:-200$1}"
    on "$1" sh -ec 'hostname host$0
        ip link set lo up; ip addr add 10.88.0.$0/24 dev lan; ip link set lan up
        for dir in /tmp /var/tmp /dev/shm; do mount -n -t tmpfs tmp $dir; done' "$1"
}

machine() {
    bare_machine "$@"
    on "$1" setpriv --inh-caps=-all --ambient-caps=-all /usr/sbin/sshd -D -e >"$D/sshd-$1" 2>&1 &
    waitfor grep -q "listening on 0.0.0.0" "$D/sshd-$1"
}

[ "$users" = tester ] || { : >/run/bed/shadow; mount -n --bind /run/bed/shadow /etc/shadow; }
accounts 1 /bin/sh 2001
export HOME="/run/home/${users%% *}"

. "$scenario"
