node_dies() { kill -9 $(mos at 2 mosps | awk 'NR == 2 { print $1 }'); }
is_guest() { mos at 2 mosps | grep -q '^ *[0-9]'; }
lose() { until_ok test -e waiting; until_ok is_guest; node_dies; }

# This job waits for its input for longer than the others are stuck.
mkfifo input; exec 3<>input
mosrun sh -c 'tool; read line' <input >/dev/null 2>patient & patient=$!
lose; until_ok grep "was lost" patient

start $python $data/stuck.py pool; lose; ends 137; says "stuck after the loss"
# A manager polls, and accepts connections from other programs.
start $python $data/stuck.py manager; lose; until_ok grep "may be waiting for a lost process" said
kill $(pgrep -P $p); ends 1
start perl -e 'pipe R, W; fork or <R>, exit; exec "tool"'; lose; ends 137
until_ok grep "(perl) is killed.* stuck after the loss" said
echo >&3; wait $patient || fail "$(cat patient)"
