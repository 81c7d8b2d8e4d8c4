# A process maps SSSD's cache, which the daemon keeps open for writing and replaces when it restarts.
cd "$MOSIX_ROOT"; mkfifo in
cat >client <<'END'
import ctypes, os, sys
map = ctypes.CDLL(None).mmap
map.restype = ctypes.c_void_p
view = map(None, 4096, 1, 1, os.open("/var/lib/sss/mc/passwd", os.O_RDONLY), ctypes.c_long(0))
for line in sys.stdin:
    if os.fork() == 0:
        os._exit(0)
    os.wait()
    print(line.strip(), ctypes.string_at(view, 3).decode(), flush=True)
END
unshare -m sh -c 'mount -t tmpfs sss /var/lib && mkdir -p /var/lib/sss/mc &&
    exec mosrun -L -2 "$0" -S -c "input(); exec(open(\"client\").read())"' "$(python)" <in >out &
p=$!; exec 3>in
until_ok known $p
cache=/proc/$p/root/var/lib/sss/mc/passwd
exec 4<>$cache; echo old >&4; echo >&3
reads() { echo $1 >&3; until_ok grep "^$1 " out; grep -qx "$1 $2" out || fail "$(cat out)"; }

reads mapped old
at_node $p 2 && ! mosps | grep -q RETURNS || fail "mmap or fork sent it home"
move $p home; echo new 1<>$cache; reads home new
move $p 2; reads remote new
rm $cache; echo next >$cache
move $p home; move $p 2; reads replaced new
at_node $p 2 || fail "it did not stay remote"
exec 3>&-; wait $p || fail "status $?"
