# Upgrades the three nodes of a playground of the previous release, one at a time, to the binary $1.
set -eu
new=$1
cd "$MOS_PLAYGROUND"
until_ok() {
    for _ in $(seq 1200); do "$@" >said 2>&1 && return; sleep 0.05; done
    echo "waited for: $*"; cat said; exit 1
}
all_up() { for node in 1 2 3; do mos at $node mosctl localstatus | grep '3 of 3' || return; done; }
upgrade() {
    kill "$(cat node-$1/etc/mosix/var/mosd.pid)"
    until_ok env MOSIX_ROOT="$PWD/node-$1" "$new" mosd --no-balance
    until_ok all_up
}
is_at() { mosps | grep "^ *$1 .* $2 *here "; }
# Each job forks all the time, and so needs new channels.
start() {
    mosrun ${2-} -L -$1 perl -e 'until (-e "stop") { (fork // die) or exit; wait; die if $?; sleep 1 }' &
    jobs+=($!); until_ok is_at $! $1
}
move() { until_ok mosmigrate --wait ${jobs[$1]} $2; }

jobs=(); start 2; start 2; start 2; start 3
if mosrun --help | grep -q -e --no-survive; then start 2 --survive; fi
upgrade 2; move 0 home; move 1 3
upgrade 1; move 1 home; move 0 3; move 2 home
"$new" mosrun -2 true
upgrade 3; move 0 home
# Old processes can use upgraded nodes.
move 0 2; move 0 3; move 0 home
if "$new" check | grep -q '^ok kernel TLS'; then
    for node in 1 2 3; do echo required >node-$node/etc/mosix/encryption; mos at $node mossetpe; done
fi
move 3 home
[ ${#jobs[@]} = 4 ] || { move 4 3; move 4 home; }
"$new" mosrun -3 true
touch stop
for job in "${jobs[@]}"; do wait $job; done
kill $(cat node-*/etc/mosix/var/mosd.pid)
echo passed
