# Shared by the mrc scenarios, which run in the bed sshd.sh.
cp -r "${scenario%/*}" /run/bed/mrc
chmod -R a+rX /run/bed/mrc
export T=/run/bed/mrc LC_ALL=C PATH=/run/bed/bin:/usr/bin:/bin:/usr/sbin:/sbin

# target N starts a machine. Under root it gets its own /dev, in which everyone may use FUSE.
# It has no /dev/random, which encrypted links must not need.
target() {
    machine "$1"
    [ "$users" = tester ] || on "$1" sh -ec 'mount -n -t tmpfs -o mode=755 dev /dev; cd /dev
        for node in "null c 1 3" "zero c 1 5" "urandom c 1 9" "tty c 5 0" "ptmx c 5 2" \
            "fuse c 10 229"; do mknod -m 666 $node; done
        mkdir -m 1777 pts shm
        mount -n -t devpts pts pts
        ln -s /proc/self/fd fd'
}

# work USER enters a new directory of that user, and makes the function mrc run as that user.
work() {
    user=$1
    as "$user" mkdir "/run/home/$user/work"
    cd "/run/home/$user/work"
}
mrc() { as "$user" env mrc "$@"; }

# expect STATUS PATTERN CMD... checks the exit status and all output.
expect() {
    wanted="$1 $2" status=0
    shift 2
    output=$("$@" 2>&1) || status=$?
    case "$status $output" in
        $wanted) ;;
        *) printf '%s\nexpected: %s\ngot: %s\n' "$*" "$wanted" "$status $output" >&2; exit 1 ;;
    esac
}

# is_clean N succeeds if no process, mount or temporary file of a job remains on that machine.
is_clean() {
    on "$1" sh -c '! pgrep "^(mrc-|tail)" && ! grep "^mrc " /proc/mounts && ! ls /tmp | grep mrc-'
}
