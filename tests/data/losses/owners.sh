# "output" ends only once the workers, the fork server and the resource tracker have exited.
mkfifo input output
for method in fork spawn forkserver; do
    case=$method; rm -rf waiting ended result
    { cat output; touch ended; } &
    mosrun -b $python $data/owner.py $method >output 2>said & p=$!
    exec 3>input
    lose; ends 3
    until_ok grep "may be waiting for a lost process" said
    echo whole >&3; exec 3>&-
    until_ok test -e ended
    [ "$(cat result)" = whole ] || fail "$case: the task was cut short: $(cat said)"
    [ $(grep -c "stuck after the loss" said) = 1 ] || fail "$case: $(cat said)"
done
