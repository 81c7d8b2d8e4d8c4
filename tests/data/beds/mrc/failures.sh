# Lost connections, killed processes, a full disk and unsuitable targets. Needs root.
. "${scenario%/*}/common.sh"
target 2
work tester

start() {
    rm -f closed running
    mrc "$@" host2 sh -c 'seq 50000 >closed; setsid tail -f closed & : >running; wait' \
        >/dev/null 2>errors &
    job=$!
    waitfor test -e running
}
for option in -T --no-namespace; do
    for victim in ssh mrc-agent mrc-relay mrc; do
        start $option
        # The bed has its own pid namespace.
        kill -KILL "$(pgrep -x $victim)"
        status=0
        wait $job || status=$?
        [ $victim = mrc ] || expect 0 "255 *lost the connection*" echo $status "$(cat errors)"
        waitfor is_clean 2
        seq 50000 | cmp - closed
    done
    expect 0 "*killing*: tail" mrc $option host2 sh -c 'setsid tail -f closed >/dev/null 2>&1 &'
    is_clean 2
done

export MOS_NETWORK_TIMEOUT=9
start
unset MOS_NETWORK_TIMEOUT
ip link set port2 nomaster
wait $job && exit 1
expect 0 "*lost the connection*" cat errors
ip link set port2 master lan
waitfor is_clean 2

mkdir small
mount -n -t tmpfs -o size=64k small small
expect 255 "*cp: *No space*mrc: *small/a*No space*" mrc host2 cp closed small/a
expect 255 "*small/b*No space*" mrc host2 sh -c 'echo unchecked >small/b'

# A target that does not speak the protocol.
for packet in '\011\0\0\0\0' '\001\377\377\377\377' '\001\001\0\0\0x'; do
    printf '%s\n' "echo 'mos-bootstrap: ready'; printf '$packet'; cat >/dev/null" >fake
    expect 255 "*violated the protocol*" env MOS_SSH="sh fake" mrc host2 true
done

# Once its root is covered, sshd counts as chrooted, and logins cannot create user namespaces.
on 2 mount -n --rbind / /
echo data >file
expect 0 "*forbids user namespaces*data?data" mrc host2 sh -c "cat file \$MRC_ROOT$PWD/file"
expect 255 "*without a namespace*" mrc -r . -d small host2 true
is_clean 2
target 3
on 3 mount -n --bind /dev/shm /dev
on 3 mknod -m 666 /dev/null c 1 3
expect 255 "*cannot open /dev/fuse*mos up*" mrc host3 true
