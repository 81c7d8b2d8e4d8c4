is_protected() { ! mosps -w | grep unprotected; }
for how in "rb keep" "rb unmap" "r+b unmap"; do
    start --workers -L -h $python -S $data/mapper.py $how; until_ok test -e waiting; until_ok is_protected; lose; touch go
    until_ok has_ended; wait $p || says "cannot be recovered: .* read .*/rows"
    cmp out rows || fail "$how: the parent has read rows that were undone"
done
