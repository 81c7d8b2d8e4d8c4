# Jobs on two targets and a local process work on the same files at once.
. "${scenario%/*}/common.sh"
target 2
target 3
work tester
as tester python3 $T/consistency.py host2 host3

everywhere() {
    mrc host2 sh -ec "$1" & second=$!
    mrc host3 sh -ec "$1" & third=$!
    as tester sh -ec "$1"
    wait $second
    wait $third
}
as tester sh -c 'echo 0 >count; echo whole >current; mkdir ready
    sqlite3 db "create table t(n); insert into t values(0)"'
everywhere 'me=$(hostname); : >ready/$me; until [ $(ls ready | wc -l) = 3 ]; do sleep 0.05; done
    for i in $(seq 40); do
        flock lock sh -c "read n <count; echo \$((n + 1)) >count"
        sqlite3 -cmd ".timeout 200000" db "update t set n = n + 1"
        echo $me $i >>lines
    done
    for i in $(seq 200); do
        echo whole >$me; mv $me current; read text <current; [ $text = whole ]
    done'
expect 0 120 cat count
expect 0 120 sh -c 'sort -u lines | wc -l'
expect 0 "120?ok" sqlite3 db "select n from t; pragma integrity_check"

# A database in WAL mode is usable by the processes of one job at a time.
expect 0 wal as tester sqlite3 db "pragma journal_mode = wal"
mrc host2 sqlite3 db "update t set n = 1" ".shell sqlite3 db 'select n from t' >held" \
    ".shell until test -e release; do sleep 0.1; done" &
waitfor grep -q 1 held
expect "[1-9]*" "*lock*" mrc host3 sqlite3 db "update t set n = 2"
: >release
wait $!
expect 0 1 mrc host3 sqlite3 db "select n from t"

# A signal interrupts the wait for a lock.
expect 9 "" as tester flock lock mrc host2 flock -w 0.2 -E 9 lock true

# Data that is cached across opens is not used after a change that preserves size and mtime.
mrc host2 sh -c 'cat count count >seen; until [ -e changed ]; do sleep 0.1; done; cat count >seen' &
waitfor sh -c '[ $(wc -l <seen) = 2 ]'
touch -r count stamp; echo 999 >count; touch -r stamp count changed
wait $!
expect 0 999 cat seen
