for case in "open 0" "reopen 1"; do
    set -- $case
    start --workers -L -h $python -S $data/follower.py $1; lose; touch go; ends $2
    cmp out rows || fail "$1: the parent has read rows that were undone"
done
says "cannot be recovered: .* read .*/rows"
