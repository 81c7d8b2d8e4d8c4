# The demonstration of "mos playground --web". $1 is the number of nodes.
nodes=$1
echo "Running sample programs and queued jobs. Press Ctrl-C to stop."

# One program migrates every few seconds, and one is locked to its home node.
nice mosrun mostestload -t 0 -m 48 &
migrating=$!
mosrun -L sleep 1000000 &

step=0
while sleep 3; do
    step=$((step + 1))
    mosmigrate $migrating $((step % nodes + 1))
    if [ "$(mosq listall | wc -l)" -eq 0 ]; then
        for seconds in 2 5 3 6 2 4; do
            nice mosrun -q -m32 mostestload -t $seconds -m 16 --sleep $seconds &
        done 2>/dev/null
    fi
done
