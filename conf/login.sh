# /etc/profile.d/mosix.sh: runs the login shell under mosrun, so that every command can migrate.
# Applies only if this machine is a node and the user has created ~/.mosix-login.
# For users other than root, sudo, su and passwd cannot gain privileges under mosrun.
# "mosix_plain" or "exit 127" switches to a normal shell, where they work.
#
# The shell under mosrun reads this file again. Its exit status is that of its last command, so it
# reports its state in an unlinked file: started, exited, or plain.

if [ -z "$MOSIX_LOGIN" ] && [ -t 0 ] && [ "${-#*c}" = "$-" ] && [ -n "$SHELL" ] &&
    [ -e "$HOME/.mosix-login" ] && timeout 10 mosrun true </dev/null >/dev/null 2>&1 &&
    mosix_file=$(mktemp); then
    MOSIX_LOGIN=moves
    export MOSIX_LOGIN
    {
        rm -f "$mosix_file"
        (
            export MOSIX_LOGIN_STATE=/proc/$$/fd/9
            exec mosrun -z "$SHELL" "-${SHELL##*/}" 9<&-
        )
        mosix_status=$?
        read -r mosix_state <&9
    } 9<"$mosix_file"
    # If the shell failed to start or was killed (for example by a node failure), fall back to
    # this normal shell so that the user is not locked out.
    case $mosix_state:$mosix_status in
    plain:127 | :126 | :127 | :137 | started:137) ;;
    *) exit $mosix_status ;;
    esac
    unset mosix_file mosix_state mosix_status
    MOSIX_LOGIN=plain
elif [ "$MOSIX_LOGIN" = moves ]; then
    if [ -n "$MOSIX_LOGIN_STATE" ]; then
        # Nested login shells, such as those of tmux, must not report.
        mosix_file=$MOSIX_LOGIN_STATE
        unset MOSIX_LOGIN_STATE
        mosix_report() { echo "$1" 2>/dev/null >|"$mosix_file"; }
        mosix_plain() {
            trap 'mosix_report plain' EXIT
            exit 127
        }
        mosix_report started
        # Tell "exit 127" from "exit" after a mistyped command. In bash, a wrapper for exit would
        # break exported functions, and logging out with stopped jobs.
        if [ -n "$BASH_VERSION" ]; then
            trap 'case $(history 1) in
                *exit\ 127*) mosix_report plain ;;
                *) mosix_report exited ;;
                esac' EXIT
        else
            trap 'mosix_report exited' EXIT
            mosix_exit() {
                set -- "${1-$?}" "${1-}"
                [ "$2" != 127 ] || mosix_plain
                \exit "$1"
            }
            alias exit=mosix_exit
        fi
    fi
    if [ "$(id -u)" != 0 ]; then
        mosix_rights() {
            echo "cannot gain privileges under mosrun; type mosix_plain in your login shell" >&2
            return 1
        }
        alias su=mosix_rights sudo=mosix_rights passwd=mosix_rights
    fi
fi
