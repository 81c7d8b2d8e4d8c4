# Shared by .ci/run and .ci/release. Each defines STAGES, and a function stage_NAME for each name.
# shellcheck shell=sh
exec </dev/null
# shellcheck disable=SC3045
ulimit -c 0
# Nothing is built twice here.
export CARGO_INCREMENTAL=0
# For the tools that Debian does not package.
PYPI_TOOLS=$PWD/target/tools/pypi
PATH=$PATH:$PYPI_TOOLS/bin

is_root() { [ "$(id -u)" = 0 ]; }
can_install() { is_root && command -v apt-get >/dev/null; }

install_packages() {
    can_install || return 0
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@" >/dev/null
}

# What every stage may rely on.
stage_setup() {
    can_install || return 0
    apt-get update -qq
    install_packages gcc libc6-dev python3 perl procps \
        bc bindfs btrfs-progs bzip2 dc e2fsprogs fuse3 gawk git iproute2 lua5.4 m4 make mandoc musl-tools \
        nftables ninja-build openssh-client openssh-server parallel python3-joblib python3-numpy python3-venv \
        socat sqlite3 squashfs-tools systemd time tzdata xz-utils zstd
    [ -x "$PYPI_TOOLS/bin/pip" ] || /usr/bin/python3 -m venv "$PYPI_TOOLS"
    "$PYPI_TOOLS/bin/pip" install --quiet py-spy==0.4.4
}

# Runs a cargo command whose tests must not run as root.
as_user() {
    if is_root; then
        CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_RUNNER=.ci/as-user "$@"
    else
        "$@"
    fi
}

# Compares generated programs with their native runs, as an ordinary user.
# The caller builds the debug binary.
run_generated() {
    target=$(cargo metadata --format-version 1 --no-deps |
        python3 -c 'import json, sys; print(json.load(sys.stdin)["target_directory"])')
    set -- /usr/bin/python3 -B tests/generated/run.py --mos "$target/debug/mos" "$@"
    if is_root; then
        mkdir -p "$target/tmp"
        .ci/as-user --target "$target" "$@"
    else
        "$@"
    fi
}

# Never call this in a condition, where the shell would ignore "set -e" within the stage.
run_stage() {
    echo "== $1"
    began=$(date +%s)
    set +e
    (set -e; "stage_$1")
    case $? in
        0) result=passed ;;
        *) result=FAILED status=1 ;;
    esac
    set -e
    line=$(printf '%-10s %s %5d s' "$1" $result $(($(date +%s) - began)))
    echo "== $line"
    summary="$summary$line\n"
}

# Runs the named stages, or all, and exits. A failed stage does not prevent the later ones.
run_stages() {
    for name; do
        case " $STAGES " in
            *" $name "*) ;;
            *) printf 'usage: %s [STAGE...]\nstages: %s\n' "$0" "$STAGES" >&2; exit 2 ;;
        esac
    done
    # The stages install all that their tests need.
    if can_install; then export MOS_NO_SKIP=1; fi
    status=0 summary=
    run_stage setup
    [ $status = 0 ] || exit $status
    # shellcheck disable=SC2048
    for name in ${*:-$STAGES}; do run_stage "$name"; done
    printf '\n%b' "$summary"
    exit $status
}
