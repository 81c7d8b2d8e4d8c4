kinds="poll alarm socket_timeout signal outsider semaphore"
for kind in $kinds; do
    mkdir $kind
    (cd $kind; mosrun $python -S $data/patient.py $kind 2>said; echo $? >status) &
done
for kind in $kinds; do until_ok test -e $kind/waiting; done
node_dies
for kind in $kinds; do until_ok test -s $kind/pid; until_ok grep "is idle\|is killed" $kind/said; done
killed=$(grep -l "is killed" */said)
kill -USR1 $(cat */pid); wait
[ -z "$killed" ] || fail "killed: $killed"
for kind in $kinds; do [ $(cat $kind/status) = 0 ] || fail "$kind: $(cat $kind/said)"; done
