# Shared by the scenarios for mos up --via. Machine 1 is the laptop, and machine 4 the login node.
unset MOS_SSH
printf 'MaxSessions 1\nDisableForwarding yes\n' >>/etc/ssh/sshd_config

logins() { grep -c Accepted "$D/sshd-4" || true; }
counted=0
# new_logins N: checks their number since the last call.
new_logins() {
    [ $(($(logins) - counted)) = "$1" ] || fail "$(($(logins) - counted)) logins instead of $1"
    counted=$(logins)
}
no_port_is_open() {
    ss -Hltunp | grep -v slurmctld | awk '{ print $5 }' >"$D/out"
    says '^127\.'
    ! grep -v '^127\.' "$D/out" || fail "a port is open"
}
break_ssh() { kill -KILL $(pgrep -x ssh); }
# Only the cached binary may remain.
all_are_clean() {
    nothing_is_left 1 2 3 4
    for machine in 2 3 4; do
        on $machine find /run/home /tmp -name 'join*' -o -name 'mos-*' ! -path '*/mos/bin/*' >"$D/out"
        lacks .
    done
}
