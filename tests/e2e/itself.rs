//! What brings processes home, and what does not.

use crate::support::scripts::{playground, shaken};

/// A monitor that looks at itself has its answers where it is; shared code is mapped at home, and its user can see that.
#[test]
fn only_what_must_be_done_at_home_brings_a_process_home() {
    playground(
        2,
        r#"
        cat >$MOSIX_ROOT/looks.py <<'END'
import mmap, os
def numbers(name):
    with open("/proc/self/" + name) as file:
        return file.read()
print("ready", flush=True)
while word := input():
    if word == "fork":
        if os.fork() == 0:
            os._exit(0)
        os.wait()
    if word == "map":
        with open(os.environ["MOSIX_ROOT"] + "/map", "w+b") as file:
            file.truncate(4096)
            mmap.mmap(file.fileno(), 0, prot=7).close()
    for name in "stat", "statm", "status", "smaps_rollup", "maps", "smaps", "cmdline", "environ", "schedstat", "auxv", "io", "oom_score":
        with open("/proc/self/" + name, "rb") as file:
            assert file.read(), name
    while True:
        statm, maps, stat, status, again = [numbers(name) for name in ("statm", "maps", "stat", "status", "statm")]
        size = int(statm.split()[0]) * 4
        # To read takes memory.
        if size == int(again.split()[0]) * 4:
            break
    areas = [line.split()[0].split("-") for line in maps.splitlines() if "[vsyscall]" not in line]
    assert size == sum(int(end, 16) - int(start, 16) for start, end in areas) // 1024, (size, maps)
    assert "memfd" not in maps and os.path.realpath("/proc/self/exe") in maps, maps
    assert int(stat.rsplit(")", 1)[1].split()[20]) == size * 1024, (size, stat)
    assert "VmSize:\t%8d kB" % size in status, (size, status)
    print(word, flush=True)
END
        mkfifo $MOSIX_ROOT/in
        mosrun /usr/bin/python3 $MOSIX_ROOT/looks.py <$MOSIX_ROOT/in >$MOSIX_ROOT/said & p=$!
        exec 3>$MOSIX_ROOT/in
        until_ok grep ready $MOSIX_ROOT/said
        move $p 2
        for word in one fork three; do
            echo $word >&3
            until_ok grep $word $MOSIX_ROOT/said
        done
        at_node $p 2 || fail "it has come home"
        mosps | grep -q RETURNS && fail "something has come home"
        mosps --ron | grep -q "returns: None" || fail "programs are not told so"
        echo map >&3
        until_ok grep map $MOSIX_ROOT/said
        at_node $p here || fail "it shares memory elsewhere"
        why="writable shared mapping of a file"
        mosps | grep "^ *$p " | grep -q " 1: $why " || fail "nobody is told why it came home"
        mosps --ron | grep -q "why: \"$why\"" || fail "programs are not told why"
        echo >&3
        wait $p || fail "it ended otherwise"
        "#,
    );
}

/// Each of its calls would bring it back.
#[test]
fn who_traces_others_stays_at_home() {
    shaken(
        r#"
        cat >$MOSIX_ROOT/traces.py <<'END'
import ctypes, os, signal, time
libc = ctypes.CDLL(None, use_errno=True)
ready, writer = os.pipe()
child = os.fork()
if child == 0:
    # A process that is migrating has mos as its tracer, and cannot have another.
    os.dup2(writer, 1)
    os.execvp("mosnative", ["mosnative", "sh", "-c", "echo; exec sleep 1000"])
os.read(ready, 1)
# The mover of its last migration may not have detached yet.
while "TracerPid:\t0\n" not in open(f"/proc/{child}/status").read():
    time.sleep(0.01)
assert libc.ptrace(0x4206, child, None, None) == 0
print("traces", flush=True)
input()
os.kill(child, signal.SIGKILL)
END
        mkfifo $MOSIX_ROOT/in
        mosrun /usr/bin/python3 $MOSIX_ROOT/traces.py <$MOSIX_ROOT/in >$MOSIX_ROOT/said & p=$!
        exec 3>$MOSIX_ROOT/in
        until_ok grep traces $MOSIX_ROOT/said
        until_ok at_node $p here
        before=$(mosps --ron -p $p | grep nmigs:)
        spin
        until_ok at_node $pid 2
        until_ok at_node $pid 3
        mosps -p $p | grep -q "it is tracing process" || fail "nobody is told why it stays"
        [ "$before" = "$(mosps --ron -p $p | grep nmigs:)" ] || fail "it has moved"
        echo >&3
        wait $p || fail "it ended otherwise"
        "#,
    );
}

/// In a container or an old root directory there may be none.
#[test]
fn without_proc_there_is_a_word_of_it() {
    playground(
        1,
        r#"
needs_namespaces
        without() { unshare -rm sh -c "mount -t tmpfs none /proc && $1" 2>&1; }
        for command in "mosrun true" mosps; do
            said=$(without "$command") && fail "$command finds nothing wrong"
            case $said in *"/proc is not mounted"*) ;; *) fail "$command: $said";; esac
        done
        # Unmounted later, where its warden is too.
        unshare -rm sh -c 'mosrun sleep 100 & echo $! >$MOSIX_ROOT/pid; while ! mosps | grep sleep; do sleep 0.05; done
            mount -t tmpfs none /proc; touch $MOSIX_ROOT/gone; wait' &
        until_ok test -e $MOSIX_ROOT/gone
        p=$(cat $MOSIX_ROOT/pid)
        for round in 1 2 3; do known $p || fail "it has vanished"; done
        mosps | grep "^ *$p " | grep -q "/proc is not mounted" || fail "nobody is told why it stays"
        kill $p
        "#,
    );
}

#[test]
fn duplicates_of_a_procfs_fd_share_their_offset_after_a_migration() {
    playground(
        3,
        r#"
        for first in 0 2; do
            mosrun -L perl -e 'sub migrate { syscall(2, $path = "/proc/self/migrate", 0101, 0 + $_[0]) == 0 or die $! }
                migrate $ARGV[0]; open FILE, "/proc/self/stat"; open COPY, "<&FILE"; migrate 3;
                $length = sysread FILE, $_, 4096;
                @offsets = map { sysseek $_, 0, 1 } COPY, FILE;
                die "@offsets after $length bytes" if "@offsets" ne "$length $length"' $first || fail "from node $first"
        done
        "#,
    );
}

/// It reads to the end of the file for each line, and seeks back.
#[test]
fn a_migrating_shell_reads_its_status_to_the_end() {
    shaken(
        r#"
        # The first migration would change FDSize. SigQ changes natively, which can cut the lines after it.
        mosrun bash -c 'exec 1000</dev/null; for round in {1..150}; do
            keys=; while read -r key _; do keys+=$key; done </proc/self/status
            echo ${keys%%SigQ*} ${keys: -9}
        done' | uniq >$MOSIX_ROOT/keys
        [ $(wc -l <$MOSIX_ROOT/keys) = 1 ] && grep -q 'Threads: switches:$' $MOSIX_ROOT/keys || fail "$(cat $MOSIX_ROOT/keys)"
        "#,
    );
}
