node_dies() { kill -9 $(pgrep -f "^mos-host" -P $(cat $MOS_PLAYGROUND/node-2/etc/mosix/var/mosd.pid)); }

# "output" ends only once the workers, the fork server and the resource tracker have exited.
mkfifo input output
for case in "fork 0 3" "spawn 3 0" "forkserver 0" "fork 2 0" "forkserver 2 3"; do
    rm -rf waiting ended result turn-*
    { cat output; touch ended; } &
    mosrun --workers --no-survive -L -h $python $data/owner.py $case >output 2>said & p=$!
    lose; ends 3
    echo whole >input
    until_ok test -e ended
    [ "$(cat result)" = whole ] || fail "$case: the task was cut short: $(cat said)"
    ! grep Traceback said || fail "$case: $(cat said)"
done

start --workers --no-survive -L -h $python $data/queued.py; ends 137
until_ok test -d second

start --workers --no-survive -L -h $python $data/unfinished.py; ends 0
