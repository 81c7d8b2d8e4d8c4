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
