# /etc/profile.d/mosix.sh: runs the login shell under mosrun, so that every command can migrate.
# Applies only if this machine is a node and the user has created ~/.mosix-login.
# For users other than root, sudo, su and passwd cannot gain privileges under mosrun.
# "exit 127" switches to a normal shell, where they work.

if [ -z "$MOSIX_LOGIN" ] && [ -t 0 ] && [ -n "$SHELL" ] && [ -e "$HOME/.mosix-login" ] &&
    timeout 10 mosrun -e true </dev/null >/dev/null 2>&1; then
    MOSIX_LOGIN=moves
    export MOSIX_LOGIN
    mosrun -e -z "$SHELL" "-${SHELL##*/}"
    MOSIX_STATUS=$?
    # If the shell failed to start or was killed (for example by a node failure), fall back to
    # this normal shell so that the user is not locked out.
    case $MOSIX_STATUS in 126 | 127 | 137) ;; *) exit $MOSIX_STATUS ;; esac
    unset MOSIX_STATUS
    MOSIX_LOGIN=plain
elif [ "$MOSIX_LOGIN" = moves ] && [ "$(id -u)" != 0 ]; then
    mosix_rights() {
        echo "cannot gain privileges under mosrun; type \"exit 127\" for a normal shell" >&2
        return 1
    }
    alias su=mosix_rights sudo=mosix_rights passwd=mosix_rights
fi
