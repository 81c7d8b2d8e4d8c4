//! Moves of programs that scripts order, one by one.

use crate::support::scripts;
use crate::support::scripts::playground;

#[test]
fn a_daemon_can_be_moved() {
    playground(
        2,
        r#"
        # Its parents end before anybody asks which processes there are.
        mosrun setsid -f sh -c "sh -c 'while :; do :; done' & echo \$\$ \$! >$MOSIX_ROOT/daemon" || fail setsid
        until_ok test -s $MOSIX_ROOT/daemon
        read parent p <$MOSIX_ROOT/daemon; all=$p
        until_ok sh -c "! kill -0 $parent"
        known $p || fail "it is not listed"
        move $p 2
        at_node $p 2 || fail "it is not there"
        move $p home
        "#,
    );
}

#[test]
fn a_program_that_has_given_up_root_can_be_moved() {
    scripts::as_root(
        2,
        r#"
        if [ $(id -u) = 0 ]; then
            mosrun setpriv --reuid 65534 --regid 65534 --clear-groups sleep 60 & all=$!
            until_ok grep -q sleep /proc/$all/comm
            move $all 2
            mosps -A | grep -q "^ *$all .* 2 *here " || fail "it is not there"
        fi
        "#,
    );
}

/// Left for the last round, it would stop the process for long. The program writes nothing else, and all that a guest has is new to its host.
#[test]
fn memory_that_is_new_goes_while_its_process_runs() {
    playground(
        3,
        r#"
        cd $MOSIX_ROOT
        cat >more.c <<'END'
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
int main() {
    // Long enough for home to stash the pages of a guest, which must not prevent pre-copy.
    while (clock() < CLOCKS_PER_SEC / 4);
    // Less each time: as much again would show that rounds do not help, and might come late.
    int size = 64 << 20;
    do size /= 2, memset(malloc(size), 1, size), puts("has"), fflush(stdout);
    while (getchar() != EOF);
}
END
        gcc -o more more.c || fail gcc
        has() { [ $(wc -l <said) = $1 ]; }
        stopped() { mover=$(pgrep -r T -f "^mos-mover .*pid:$p,"); }
        mkfifo in; exec 3<>in
        MOS_FAULT=mos-mover/source.round:stop mosrun ./more <in >said 3>&- & p=$!; until_ok has 1
        mosmigrate --wait $p 2 >moved & moves=$!
        until_ok stopped; echo >&3; until_ok has 2; kill -CONT $mover
        wait $moves && grep -q "in 2 rounds" moved || fail "from home: $(cat moved)"
        kill $p; wait $p; : >said
        mosrun -2 ./more <in >said 3>&- & all=$!; until_ok has 1
        mosmigrate --wait $all 3 >moved && grep -q round moved || fail "from a node: $(cat moved)"
        "#,
    );
}

/// Some libraries lock a few pages in every program that has them.
#[test]
fn locked_memory_moves_and_stays_locked() {
    playground(
        3,
        r#"
        cat >$MOSIX_ROOT/locks.py <<'END'
import ctypes, mmap
libc = ctypes.CDLL(None)
page = mmap.mmap(-1, 4096, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
page[:6] = b"secret"
at = ctypes.c_void_p(ctypes.addressof(ctypes.c_char.from_buffer(page)))
print(libc.mlock(at, 4096), flush=True)
while input():
    print(page[:6], libc.madvise(at, 4096, mmap.MADV_DONTNEED), flush=True)
print(libc.munlock(at, 4096), libc.madvise(at, 4096, mmap.MADV_DONTNEED), page[0], flush=True)
END
        mkfifo $MOSIX_ROOT/in
        mosrun /usr/bin/python3 $MOSIX_ROOT/locks.py <$MOSIX_ROOT/in >$MOSIX_ROOT/said & p=$!
        exec 3>$MOSIX_ROOT/in
        echo 0 >$MOSIX_ROOT/wanted
        until_ok cmp -s $MOSIX_ROOT/said $MOSIX_ROOT/wanted
        for to in 2 3 home 2; do
            move $p $to
            echo more >&3
            echo "b'secret' -1" >>$MOSIX_ROOT/wanted
            until_ok cmp -s $MOSIX_ROOT/said $MOSIX_ROOT/wanted
        done
        echo >&3
        wait $p || fail "it ended otherwise"
        echo 0 0 0 >>$MOSIX_ROOT/wanted
        cmp $MOSIX_ROOT/said $MOSIX_ROOT/wanted || fail "it is no longer locked, or for ever"
        "#,
    );
}

/// As many as at home, where the kernel gives any; all contents are right.
#[test]
fn memory_that_is_to_have_huge_pages_has_them_elsewhere() {
    playground(
        3,
        r#"
        cat >$MOSIX_ROOT/huge.py <<'END'
import mmap
size = 64 << 20
memory = mmap.mmap(-1, size, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
memory.madvise(mmap.MADV_HUGEPAGE)
memory[:] = bytes(range(256)) * (size // 256)
print("filled", flush=True)
while input():
    pass
print(memory[:] == bytes(range(256)) * (size // 256))
END
        mkfifo $MOSIX_ROOT/in
        mosrun /usr/bin/python3 $MOSIX_ROOT/huge.py <$MOSIX_ROOT/in >$MOSIX_ROOT/said & p=$!
        exec 3>$MOSIX_ROOT/in
        until_ok grep filled $MOSIX_ROOT/said
        huge() { awk '/^AnonHugePages/ { sum += $2 } END { print int(sum / 1024) }' /proc/$1/smaps; }
        home=$(huge $p)
        for to in 2 3; do
            move $p $to
            until_ok sh -c "mos at $to mosps -V | grep ' $p '"
            there=$(huge $(mos at $to mosps -V | awk -v p=$p '$4 == p { print $1 }'))
            [ "$there" -ge $((home * 3 / 4)) ] || fail "$there MiB of huge pages at $to, $home at home"
        done
        echo >&3
        wait $p || fail "it ended otherwise"
        grep -q True $MOSIX_ROOT/said || fail "its memory is not what it was"
        "#,
    );
}

/// Half of the bytes are there, or taken, when the program is moved twice; it must see the whole in one call.
#[test]
fn a_transfer_is_not_cut_short_by_a_move() {
    let program = |call: &str| {
        format!(
            "import os, socket, sys; s = socket.socket(fileno=0); print({call}); sys.stdout.flush(); s.recv(1)"
        )
    };
    let script = format!(
        r#"
        cat >$MOSIX_ROOT/peer.py <<'END'
import array, fcntl, os, socket, subprocess, sys, termios, time
program, wanted = sys.argv[1:]
ours, theirs = socket.socketpair()
child = subprocess.Popen(["mosrun", "/usr/bin/python3", "-c", program], stdin=theirs, stdout=subprocess.PIPE)
theirs.close()
def waiting():
    with open("/proc/%d/stat" % child.pid) as stat: return stat.read().rsplit(")", 1)[1].split()[0] == "S"
def count(what):
    number = array.array("i", [0])
    fcntl.ioctl(ours, what, number)
    return number[0]
def until(condition):
    while not (condition() and waiting()): time.sleep(0.01)
def move(to):
    subprocess.run(["mosmigrate", "--wait", str(child.pid), to], check=True, stdout=subprocess.DEVNULL)
def give(data):
    ours.sendall(data)
    until(lambda: count(termios.TIOCOUTQ) == 0)
if wanted == "receive":
    give(b"aaa"); move("2"); give(b"bbb"); move("3"); ours.sendall(b"cccc")
else:
    until(lambda: count(termios.FIONREAD) > 0)
    move("2"); move("3")
    left = 4000000
    while left: left -= len(ours.recv(min(left, 100000)))
said = child.stdout.readline()
ours.close()
child.wait()
sys.exit(said != (b"b'aaabbbcccc'\n" if wanted == "receive" else b"4000000\n") and "it saw %r" % said)
END
        /usr/bin/python3 $MOSIX_ROOT/peer.py '{receive}' receive || fail receive
        /usr/bin/python3 $MOSIX_ROOT/peer.py '{send}' send || fail send
        "#,
        receive = program("s.recv(10, socket.MSG_WAITALL)"),
        send = program("os.write(0, bytes(4000000))"),
    );
    playground(3, &script);
}

/// A program that maps files as it is told, `seen` shared or a copy of it, and says how each ends. `tell WHAT SAYS` has it do something and waits
/// for what it says; `at_fault` waits until its mover has stopped at the fault that `begin` was given, and `go_on` lets that go on.
const VIEWER: &str = r#"
        cd $MOSIX_ROOT
        cat >viewer.py <<'END'
import mmap
views = []
while True:
    what = input()
    if what == "drop": views.pop(0).close()
    elif what != "look":
        flags = mmap.MAP_SHARED if what == "share" else mmap.MAP_PRIVATE
        with open("seen") as file: views.append(mmap.mmap(file.fileno(), 0, flags, mmap.PROT_READ))
    print("ends with", *(chr(view[-1]) for view in views), flush=True)
END
        fill() { head -c 8192 /dev/zero | tr '\0' $1 >seen; }
        begin() { fill a; mkfifo in; env "$@" mosrun /usr/bin/python3 viewer.py <in >said & p=$!; exec 3>in; tell look ""; }
        tell() { echo $1 >&3; echo "ends with$2" >>wanted; until_ok cmp said wanted; }
        stopped() { m=$(pgrep -f "^mos-mover .*pid:$p,") && grep -q '^State:.T' /proc/$m/status; }
        at_fault() { mosmigrate $p 2; until_ok stopped; }
        go_on() { kill -CONT $m; until_ok sh -c "! kill -0 $m"; }
        "#;

fn viewed(script: &str) {
    playground(3, &format!("{VIEWER}{script}"));
}

/// The process runs there, and has mapped the file, before home hears that its mover is done.
#[test]
fn a_view_that_is_new_elsewhere_follows_its_file() {
    viewed(
        r#"
        begin MOS_FAULT=mos-mover/source.started:stop
        at_fault
        tell share " a"
        go_on
        fill b
        tell look " b"
        kill $p
        "#,
    );
}

#[test]
fn a_process_that_is_stopped_and_continued_as_it_comes_home_goes_on() {
    viewed(
        r#"
        begin MOS_FAULT=mos-mover/target.prepared:stop
        move $p 2
        tell look ""
        mosmigrate $p home
        until_ok stopped
        kill -STOP $p
        until_ok grep -q '^State:.[Tt]' /proc/$p/status
        kill -CONT $p
        go_on
        tell look ""
        kill $p
        "#,
    );
}

#[test]
fn a_file_that_is_cut_while_its_process_leaves_ends_there() {
    viewed(
        r#"
        begin MOS_LIVE_FROM=0 MOS_FAULT=mos-mover/source.stop:stop
        tell copy " a"
        at_fault
        truncate -s 4096 seen
        go_on
        at_node $p 2 || fail "it is not there"
        echo look >&3
        exec 3>&-
        wait $p
        [ $? = 135 ] || fail "there is something behind the end: $(cat said)"
        "#,
    );
}

#[test]
fn private_mappings_follow_their_file() {
    viewed(
        r#"
        begin
        move $p 2
        tell copy " a"
        tell copy " a a"
        tell drop " a"
        fill b
        tell copy " b b"
        move $p 3
        tell look " b b"
        kill $p
        "#,
    );
}

#[test]
fn a_program_that_a_node_has_is_not_sent_again_until_it_changes() {
    crate::support::scripts::with(
        ("MOS_NO_LOCAL_FILES", "1"),
        &["-n", "2", "--no-balance"],
        r#"
        cd $MOSIX_ROOT; mkfifo words; exec 3<>words
        build() {
            echo "extern const char text[]; __asm__(\".section .rodata; text: .fill 4 << 20, 1, $1; .text\"); char own[4096] = {7};
                int main() { char c; own[0]++; write(1, text, 1); read(0, &c, 1); return text[c << 15] + own[0]; }" | gcc -w -x c -o built -
            # It stays the same file.
            cat built >program; chmod +x program
            is_old() { [ $(($(date +%s) - $(stat -c %Z program))) -gt 2 ]; }
            until_ok is_old
        }
        # Sets the megabytes that its move takes; it must end with $1.
        visit() {
            rm -f begun; mosrun ./program <&3 >begun & p=$!
            until_ok test -s begun
            sent=$(mosmigrate --wait $p 2 | sed 's/.* \([0-9]*\)\.[0-9] MB.*/\1/')
            printf x >&3; wait $p; status=$?
            [ $status = $1 ] || fail "it has ended with $status, not $1"
        }
        build 1
        visit 9; [ $sent -ge 4 ] || fail "only $sent MB"
        visit 9; [ $sent = 0 ] || fail "$sent MB once more"
        build 2
        visit 10; [ $sent -ge 4 ] || fail "only $sent MB of the new one"
        "#,
    );
}

/// The first request is held up by a stopped mover.
#[test]
fn a_second_thread_that_asks_to_migrate_does_not_block_the_first() {
    let script = r#"
cat >asks.py <<'END'
import ctypes, errno, os, threading, time
libc = ctypes.CDLL(None, use_errno=True)
def migrate(node):
    failed = libc.open(b"/proc/self/migrate", os.O_WRONLY | os.O_CREAT, node)
    print(errno.errorcode[ctypes.get_errno()] if failed else libc.open(b"/proc/self/whereami", 0), flush=True)
def second():
    while not os.path.exists("go"): time.sleep(0.01)
    migrate(3)
threading.Thread(target=second).start()
migrate(2)
END
MOS_FAULT=mos-mover/source.connect:stop mosrun python3 asks.py >out & p=$!
stopped() { mover=$(pgrep -r T -f "^mos-mover .*pid:$p,"); }
until_ok stopped; touch go; until_ok test -s out; kill -CONT $mover
wait $p && [ "$(xargs <out)" = "EBUSY 2" ] || fail "$(cat out)"
"#;
    playground(3, script);
}

/// The C library registers its rseq area on the remote node.
#[test]
fn a_program_that_started_remotely_has_its_rseq_area_at_home() {
    let script = r#"
cat >rseq.c <<'END'
#include <errno.h>
#include <fcntl.h>
#include <sys/rseq.h>
#include <sys/syscall.h>
#include <unistd.h>
int main(void) {
    static struct rseq other;
    if (open("/proc/self/whereami", O_RDONLY) != 2 || open("/proc/self/migrate", O_WRONLY | O_CREAT, 0)) return 2;
    return !(syscall(SYS_rseq, &other, sizeof other, 0, RSEQ_SIG) == -1 && errno == EINVAL);
}
END
gcc -o rseq rseq.c || fail gcc
mosrun -2 ./rseq || fail "started there: $?"
mosrun -L -2 sh -c './rseq; exit $?' || fail "executed there: $?"
"#;
    playground(2, script);
}

#[test]
fn a_timer_has_at_most_one_pending_signal() {
    let program = crate::support::compile::gcc("signals/overruns.c", &["-lrt"]);
    let script = format!(
        r#"
        {program:?} || fail natively
        [ "$(mosrun -L -2 {program:?})" = "node 2" ] || fail remotely
        "#
    );
    playground(2, &script);
}

/// Sanitizers reserve terabytes in this way.
#[test]
fn a_sparse_mapping_that_exceeds_the_memory_returns_home() {
    playground(
        2,
        r#"
        cd $MOSIX_ROOT
        [ $(cat /proc/sys/vm/overcommit_memory) != 2 ] || skip overcommit
        mosrun -L -2 $(python) -c 'if True:
            import mmap, os, time
            sparse = mmap.mmap(-1, 8 << 40, mmap.MAP_PRIVATE | 0x4000)
            sparse[5 << 40] = 42
            os.mkdir("mapped")
            while not os.path.exists("go"): time.sleep(0.05)
            print(sparse[5 << 40], sparse[6 << 40])' >out & p=$!
        until_ok test -e mapped; at_node $p 2 || fail "it is not remote"
        move $p home; touch go
        wait $p && [ "$(cat out)" = "42 0" ] || fail "$(cat out)"
        "#,
    );
}
