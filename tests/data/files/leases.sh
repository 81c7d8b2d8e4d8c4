cd $MOSIX_ROOT
export XDG_CACHE_HOME=$PWD/cache FREEZE_DIR=$PWD
# A command can write to a data file of its parent with O_NONBLOCK.
echo older >data
mosrun $(python) -S -c 'import mmap, os
data = mmap.mmap(os.open("data", os.O_RDONLY), 0, mmap.MAP_PRIVATE, mmap.PROT_READ)
os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, 2)
assert os.system("truncate -s 3 data") == 0 and data[3] == 0' || fail "the file was not truncated"

cat >maps.py <<'END'
import mmap, os
data = mmap.mmap(os.open("data", os.O_RDONLY), 0, mmap.MAP_PRIVATE, mmap.PROT_READ)
os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, 2)
status = os.system("true")
print(data[:3].decode(), status, os.open("/proc/self/whereami", os.O_CREAT), flush=True)
input()
print(data[:3].decode())
END
mkfifo in; exec 3<>in
is_stopped() { mosps -w | grep "it is stopped"; }
for options in "" "--workers -h"; do
    echo old >data; rm -f out
    mosrun $options $(python) -S maps.py <in >out & p=$!
    until_ok grep "old . ." out; [ "$(cat out)" = "old 0 2" ] || fail "$options: $(cat out)"
    kill -STOP $p; until_ok is_stopped
    # The kernel itself would break the lease after 45 seconds.
    timeout 40 sh -c 'echo new 1<>data' || fail "$options: the writer is blocked"
    grep -q '^State:.T' /proc/$p/status || fail "$options: it was continued"
    echo >&3; kill -CONT $p
    wait $p && [ "$(tail -1 out)" = new ] || fail "$options: $(cat out)"
done
