# What all beds begin with: $1 is a scratch directory, $2 the scenario; waitfor CMD… waits until it succeeds.
set -eu
D=$1
scenario=$2
export PATH="$D/bin:$PATH"

waitfor() {
    n=0
    until "$@" >/dev/null 2>&1; do
        n=$((n + 1))
        [ $n -lt 2000 ] || { echo "waited in vain for: $*"; mosps; tail -n 5 "$D"/mosd-*; exit 1; }
        sleep 0.05
    done
}

# Creates a machine with network, mount and PID namespaces of its own, and sets $init to its first process.
new_machine() {
    unshare --net --mount --pid --fork --kill-child --mount-proc sh -c 'sleep infinity & wait' 2>/dev/null &
    waitfor pgrep -P $! -x sh
    init=$(pgrep -P $!)
}

# configure_node ROOT: writes the settings that all nodes have in common, and sets $etc to their directory.
configure_node() {
    etc=$1/etc/mosix
    mkdir -p "$etc/var"
    printf 'tcp 20253\nudp 20253\n' >"$etc/ports"
    (umask 077; echo "the password of a test" >"$etc/secret")
}

# An ordinary user's scenario has ambient capabilities, to manage its network. This makes the commands
# of mos start without them, because mos does not trace a process with more privileges than its user.
run_mos_without_capabilities() {
    [ "$(id -u)" != 0 ] || return 0
    mkdir "$D/unprivileged"
    for command in "$D"/bin/*; do
        printf '#!/bin/sh\nexec setpriv --inh-caps=-all "%s" "$@"\n' "$command" >"$D/unprivileged/${command##*/}"
    done
    chmod +x "$D"/unprivileged/*
    PATH=$D/unprivileged:$PATH
}
