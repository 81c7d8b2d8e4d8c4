is_protected() { ! mosps -w | grep unprotected; }
for case in "open 0" "reopen 1"; do
    set -- $case
    start --workers -L -h $python -S $data/follower.py $1; until_ok test -e waiting; until_ok is_protected; lose; touch go; ends $2
    cmp out rows || fail "$1: the parent has read rows that were undone"
done
says "cannot be recovered: .* read .*/rows"
