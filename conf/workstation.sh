#!/bin/sh
# /etc/mosix/workstation.sh: lets a workstation run guests only while nobody is logged in.
#
# To cover all login methods, add this to /etc/pam.d/common-session (or system-login):
#     session optional pam_exec.so /etc/mosix/workstation.sh
# Display manager scripts can instead call "workstation.sh in" and "workstation.sh out".

# One line per session: the PID that opened it, that process's start time, and the user.
# who(1) cannot identify the last session: it omits sessions without a terminal, and two sessions
# that close at the same time would each still see the other.
sessions=$MOSIX_ROOT/etc/mosix/var/sessions

# Prints the start time of process $1 in clock ticks, or nothing if it does not exist.
began() {
    sed 's/.*) //' "/proc/$1/stat" 2>/dev/null | cut -d ' ' -f 20
}

# Prints all sessions, except one entry equal to $1 and those whose process no longer exists.
others() {
    removed=
    while read -r pid start who; do
        if [ -z "$removed" ] && [ "$pid $start $who" = "$1" ]; then
            removed=yes
        elif [ "$(began "$pid")" = "$start" ]; then
            echo "$pid $start $who"
        fi
    done 2>/dev/null <"$sessions"
}

# A session is opened and closed by the same process.
session="$PPID $(began $PPID) ${PAM_USER:-$USER}:${PAM_TTY:-$DISPLAY}"

# Serialize updates, so that the most recent login or logout determines the state.
umask 077
exec 9>>"$sessions.lock" && flock 9 || exit 1
case ${1:-$PAM_TYPE} in
in | open_session)
    # Record the session first, so that later runs see it even if this script is killed.
    echo "$session" >>"$sessions"
    mosctl block
    # Evict guests in the background to avoid delaying the login.
    mosctl expel >/dev/null 2>&1 9>&- &
    ;;
out | close_session)
    others "$session" >"$sessions.new"
    [ -s "$sessions.new" ] || mosctl noblock
    mv "$sessions.new" "$sessions"
    ;;
esac
exit 0
