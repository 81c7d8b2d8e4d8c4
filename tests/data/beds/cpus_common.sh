# Shared by the scenarios for unlike CPUs, which run in the bed sshd.sh.
. "${0%/*}/emulated.sh"
. "$beds/up_common.sh"
gcc -O1 -fno-builtin "$beds/../cpus/probe.c" -lm -Wl,-z,lazy -o /run/bed/bin/probe
cp "$beds"/../cpus/*.py /run/bed/

# gives OUTPUT N COMMAND: runs a command on machine N.
gives() {
    got=$(at "$2" "$3" 2>"$D/out") || true
    [ "$got" = "$1" ] || fail "on machine $2, $3 gave \"$got\", not \"$1\""
}
