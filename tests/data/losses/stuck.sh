node_dies() { kill -9 $(mos at 2 mosps | awk 'NR == 2 { print $1 }'); }
is_guest() { mos at 2 mosps | grep -q '^ *[0-9]'; }
lose() { until_ok test -e waiting; until_ok is_guest; node_dies; }

# This job waits for its input for longer than the others are stuck.
mkfifo input; exec 3<>input
mosrun sh -c 'tool; read line' <input >/dev/null 2>patient & patient=$!
lose; until_ok grep "was lost" patient

for kind in pool manager; do
    start $python $data/stuck.py $kind; lose; ends 137; says "stuck after the loss"
done
start perl -e 'pipe R, W; fork or <R>, exit; exec "tool"'; lose; ends 137
until_ok grep "(perl) is killed.* stuck after the loss" said
echo >&3; wait $patient || fail "$(cat patient)"
