# In a playground of three nodes, the journal of churn.py stays small, also after migrations and
# recoveries. A test sets $data, $option, $seconds and $rounds, and sources this file.
cd $MOSIX_ROOT
export FREEZE_DIR=$PWD XDG_CACHE_HOME=$PWD/cache
: >limit
mosrun $option -l -h --summary $(python) -S $data/churn.py $seconds >out 2>errors & p=$!
until_ok test -d steps
journal_kb() { du -Lk $(find /proc/$p/fd -lname "$PWD/*(deleted)") | cut -f1; }
is_compacted() { ! grep -qsx compactor /proc/[0-9]*/task/*/comm; }
is_protected() { at_node $p $1 && ! mosps -w | grep unprotected; }
count=0
# Writes 10 MB on this node, for a process that has changed less than 3 MB.
work_on() {
    for _ in $(seq 10); do
        truncate -s $((count += 4)) limit
        until_ok test -d steps/$count; until_ok is_protected $1; until_ok is_compacted
        [ $(journal_kb) -lt 7000 ] || fail "its journal has $(journal_kb) kB after $count steps"
    done
}
for _ in $(seq $rounds); do
    move $p 3; work_on 3
    move $p 2; work_on 2
    kill -9 $(pgrep -f '^mos-host' -P $(pgrep -d, -P $PPID)); until_ok at_node $p 3
done
work_on 3
touch stop; wait $p && [ "$(cat out)" = ok ] || fail "$(cat out errors)"
grep -E "journals: up to [1-9]\.[0-9] MB of unlinked files in $(pwd -P)\$" errors || fail "$(cat errors)"
