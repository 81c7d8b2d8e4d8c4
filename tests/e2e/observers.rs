//! What others at home notice of mos: who starts a program, who adopts its orphans, who watches or writes its files.

use std::fs::File;

use crate::support::scripts::playground;
use crate::support::{Scratch, isolation, require, scripts};

/// Batch systems and the first processes of containers adopt orphans, and may wait until no child is left.
#[test]
fn who_adopts_orphans_gets_none_of_ours() {
    playground(
        1,
        r#"
        cat >$MOSIX_ROOT/adopts.py <<'END'
import ctypes, os, subprocess, sys
PR_SET_CHILD_SUBREAPER = 36
ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
program = subprocess.Popen(["mosrun", "sh", "-c", "(while kill -0 $$ 2>/dev/null; do sleep 0.01; done; exit 3) & exit 4"])
ends = []
while True:
    try: pid, status = os.waitpid(-1, 0)
    except ChildProcessError: break
    ends.append((pid == program.pid, os.waitstatus_to_exitcode(status)))
program.returncode = 0
sys.exit(0 if ends == [(True, 4), (False, 3)] else f"children ended: {ends}")
END
        /usr/bin/python3 $MOSIX_ROOT/adopts.py || fail "it has other children"
        # A warden is where its program is, and not where mosd is.
        mosrun sh -c 'cd /; exec sleep 60' & p=$!; until_ok known $p
        w=$(for w in $(pgrep -x mos-warden); do grep -qz "^MOSIX_ROOT=$MOSIX_ROOT$" /proc/$w/environ && echo $w; done | tail -n 1)
        for what in ns/mnt ns/pid ns/net cgroup limits; do
            [ "$(readlink /proc/$w/$what || cat /proc/$w/$what)" = "$(readlink /proc/$p/$what || cat /proc/$p/$what)" ] || fail "its $what"
        done
        kill $p
        "#,
    );
}

/// The process computes and makes no call by which its host could have had an effect: it goes on at home. Its warden has given back the lease on
/// the file when a writer can open it.
#[test]
fn a_warden_is_at_rest_when_a_host_was_killed() {
    playground(
        2,
        r#"
        cd $MOSIX_ROOT; head -c 8192 /dev/zero >seen
        mosrun /usr/bin/python3 -c 'import mmap
file = open("seen")
view = mmap.mmap(file.fileno(), 0, mmap.MAP_SHARED, mmap.PROT_READ)
print("begins", flush=True)
while view[0] == 0: pass' >said & p=$!
        until_ok test -s said
        move $p 2
        for h in $(pgrep -x mos-host); do grep -qz "^MOSIX_ROOT=${MOSIX_ROOT%/*}/" /proc/$h/environ && kill -9 $h; done
        until_ok at_node $p here
        printf x | timeout 20 dd of=seen conv=notrunc status=none || fail "the file cannot be written"
        wait $p || fail "it has ended with $?"
        "#,
    );
}

/// Where mosd is root's: others cannot keep the kernel from telling, nor a writer from failing.
#[test]
fn files_of_an_away_process_are_as_they_were() {
    scripts::as_root(
        2,
        r#"
        cd $MOSIX_ROOT; mkdir watched; head -c 65536 /dev/zero >watched/seen
        cat >watches.py <<'END'
import ctypes, mmap, os, struct, sys
IN_ALL_EVENTS, IN_NONBLOCK, IN_MODIFY, IN_OPEN = 0xfff, 0o4000, 2, 0x20
libc = ctypes.CDLL(None)
view = mmap.mmap(os.open("watched/seen", os.O_RDONLY), 0, mmap.MAP_SHARED, mmap.PROT_READ)
copy = mmap.mmap(os.open("watched/seen", os.O_RDONLY), 0, mmap.MAP_PRIVATE, mmap.PROT_READ)
watch = libc.inotify_init1(IN_NONBLOCK)
libc.inotify_add_watch(watch, b"watched", IN_ALL_EVENTS)
print("begins", flush=True)
while view[0] == 0: copy[5]
events, at, masks = os.read(watch, 4096), 0, []
while at < len(events):
    _, mask, _, name = struct.unpack_from("iIII", events, at)
    masks.append(mask)
    at += 16 + name
sys.exit(0 if masks[:2] == [IN_OPEN, IN_MODIFY] else f"events: {masks}")
END
        mosrun /usr/bin/python3 watches.py >said & p=$!
        until_ok test -s said
        for to in 2 home 2; do move $p $to; done
        /usr/bin/python3 -c 'import os
f = os.open("watched/seen", os.O_RDWR | os.O_NONBLOCK)
os.write(f, b"x")' || fail "O_NONBLOCK"
        wait $p || fail "it has ended with $?"
        "#,
    );
}

/// `counts.py` counts until it is told to stop, `reads.py` reads how far it is, and tells it.
const READER: &str = r#"
        cd $MOSIX_ROOT
        cat >counts.py <<'END'
import ctypes, os
count, stop = ctypes.c_long(0), ctypes.c_long(0)
locked = ctypes.create_string_buffer(8192)
if ctypes.CDLL(None).mlock(locked, 1) != 0: raise SystemExit("mlock")
old = bytearray(b"old" * 1000000)
with open("at.new", "w") as at: at.write(f"{os.getpid()} {ctypes.addressof(count)} {ctypes.addressof(stop)}")
os.rename("at.new", "at")
while not stop.value: count.value += 1
if old != b"old" * 1000000: raise SystemExit("its memory is lost")
END
        cat >reads.py <<'END'
import ctypes, os, sys
PTRACE_CONT, PTRACE_ATTACH, PTRACE_DETACH, WALL = 7, 16, 17, 0x40000000
class Range(ctypes.Structure): _fields_ = [("base", ctypes.c_void_p), ("len", ctypes.c_size_t)]
libc = ctypes.CDLL(None)
pid, count, stop = map(int, open("at").read().split())
def transfer(call, address, value):
    here, there = Range(ctypes.addressof(value), 8), Range(address, 8)
    if call(pid, ctypes.byref(here), 1, ctypes.byref(there), 1, 0) != 8: sys.exit("no transfer")
    return value.value
def read(): return transfer(libc.process_vm_readv, count, ctypes.c_long(0))
def trace(what, data=0):
    if libc.ptrace(what, pid, 0, data) != 0: sys.exit("ptrace")
if sys.argv[1] == "stop": transfer(libc.process_vm_writev, stop, ctypes.c_long(1))
elif sys.argv[1] == "pause":
    trace(PTRACE_ATTACH)
    os.waitpid(pid, WALL)
    print(read())
    if read() != read(): sys.exit("it counts on")
elif sys.argv[1] == "trace":
    trace(PTRACE_ATTACH)
    os.waitpid(pid, WALL)
    print("traces", flush=True)
    trace(PTRACE_CONT)
    sys.stdin.read()
else: print(read())
END
        read_count() { /usr/bin/python3 reads.py count || fail "reading"; }
        # What home has of its memory is aside: as much again is mapped.
        size() { awk '/^VmSize/ { print $2 }' /proc/$p/status; }
        is_aside() { [ $(size) -gt $((whole + 3000)) ]; }
"#;

fn with_reader(nodes: u32, script: &str) {
    scripts::as_root(nodes, &format!("{READER}{script}"));
}

/// Who reads its memory brings the process home, or sees what it has elsewhere while it is stopped. If its host is killed, it goes on at home with the
/// memory that it had there.
#[test]
fn the_memory_of_an_away_process_is_read_as_it_is() {
    with_reader(
        3,
        r#"
        mosrun /usr/bin/python3 counts.py & p=$!
        until_ok test -s at
        whole=$(size); before=$(read_count)
        for to in 2 3; do
            move $p $to; until_ok is_aside
            now=$(read_count); [ $now -gt $before ] || fail "$now after $before"
            at_node $p here || fail "it has not come home"
            before=$now
        done
        mosps | grep -q "2: another process reads its memory" || fail "why it came home"
        # He is refused if its host does not answer soon, as on a busy machine.
        read_stopped() { # how
            move $p 2; until_ok is_aside
            [ $1 = pause ] || kill -STOP $p
            now=$(/usr/bin/python3 reads.py $1 2>&1); again=$(/usr/bin/python3 reads.py $1 2>&1)
            [ $1 = pause ] || kill -CONT $p
            until_ok at_node $p here
            [ "$now" != "no transfer" ] || return 1
            [ $now -gt $before ] || fail "it is stopped, $1: $now after $before"
            [ $1 = pause ] || [ $now = $again ] || fail "it counts on while it is stopped"
            before=$(read_count)
        }
        until read_stopped count; do :; done
        until read_stopped pause; do :; done
        move $p 2; until_ok is_aside
        for h in $(pgrep -x mos-host); do grep -qz "^MOSIX_ROOT=${MOSIX_ROOT%/*}/" /proc/$h/environ && kill -9 $h; done
        until_ok at_node $p here
        [ $(read_count) -ge $before ] || fail "it has lost its count"
        /usr/bin/python3 reads.py stop
        wait $p || fail "it has ended with $?"
        "#,
    );
}

/// The warden may be waiting for that exec, and would then never serve the page fault.
#[test]
fn an_exec_does_not_wait_for_a_stashed_page() {
    let script = r#"
        cat >execs.py <<'END'
import ctypes, mmap, os, time
page, old = mmap.mmap(-1, 4096, mmap.MAP_PRIVATE), bytearray(b"old" * 1000000)
head = (ctypes.c_long * 3).from_buffer(page)
head[0] = ctypes.addressof(head)
ctypes.CDLL(None).syscall(273, head, ctypes.c_long(24))  # set_robust_list
open("at", "w").close()
while os.path.exists("at"): time.sleep(0.05)
os.execv("/bin/true", ["true"])
END
        mosrun /usr/bin/python3 execs.py & p=$!
        until_ok test -e at; whole=$(size); move $p 2; until_ok is_aside; rm at
        wait $p || fail "it has ended with $?"
        ! grep "was accessed at home" $MOS_LOG_FILE || fail "the exec has waited"
        "#;
    if require::root() {
        let scratch = Scratch::new("exec");
        let log = scratch.path().join("log");
        let variables = [("MOS_LOG", "info"), ("MOS_LOG_FILE", log.to_str().unwrap())];
        let options = ["-n", "2", "--no-balance"];
        scripts::with_all(&variables, &options, &format!("{READER}{script}"));
    }
}

/// A debugger sees the deputy at first, and its process when that has gone on.
#[test]
fn a_process_that_is_traced_comes_home() {
    // Before Linux 5.19, the warden traces the deputy while it prepares to stash its pages.
    let attachable = match mos::sys::seccomp::can_wait_killable() {
        true => "true",
        false => "is_aside",
    };
    let script = r#"
        mosrun /usr/bin/python3 counts.py & p=$!
        until_ok test -s at
        whole=$(size); move $p 2; until_ok $attachable
        mkfifo ends; /usr/bin/python3 reads.py trace <ends >seen & tracer=$!
        exec 9>ends
        until_ok test -s seen
        until_ok at_node $p here
        mosps | grep -q "it is being traced by process $tracer" || fail "who traces it: $(mosps)"
        exec 9>&-
        wait $tracer || fail "the tracer"
        /usr/bin/python3 reads.py stop
        wait $p || fail "it has ended with $?"
        "#;
    with_reader(2, &format!("attachable={attachable}{script}"));
}

/// They may not open what it takes; root's mosd lends it.
#[test]
fn the_memory_of_ordinary_users_processes_is_read_as_it_is() {
    with_reader(
        2,
        r#"
        chmod a+rx $(dirname $MOSIX_ROOT) $MOSIX_ROOT
        chmod a+w .
        as_user="setpriv --reuid=65534 --regid=65534 --clear-groups"
        $as_user mosrun /usr/bin/python3 counts.py & p=$!
        until_ok test -s at
        whole=$(size); before=$(read_count)
        move $p 2; until_ok is_aside
        now=$($as_user /usr/bin/python3 reads.py count); [ $now -gt $before ] || fail "$now after $before"
        $as_user mosps | grep "^ *$p .* here " | grep -q "1: another process reads" || fail "it has not come home"
        $as_user /usr/bin/python3 reads.py stop
        wait $p || fail "it has ended with $?"
        "#,
    );
}

/// The script's shell is in the job's session and cannot be inspected, like su.
#[test]
fn another_users_process_shares_only_inherited_offsets() {
    scripts::as_root(2, include_str!("../data/files/other_user.sh"));
}

#[test]
fn an_idle_process_among_many_is_found_once_it_receives_a_file() {
    playground(2, include_str!("../data/files/passed_out.sh"));
}

/// Root opens a file by having fanotify deny its own open. A thread outside its pid namespace has no ID there.
#[test]
fn a_process_outside_the_pid_namespace_can_open_a_file_while_mos_does() {
    let path = std::env::current_exe().unwrap();
    if isolation::is_rerun() {
        for _ in 0..2000 {
            mos::sys::unseen::open(&path).unwrap();
        }
        return;
    }
    let (running, is_running) = std::sync::mpsc::channel::<()>();
    let opener = std::thread::spawn(move || {
        while is_running.try_recv() != Err(std::sync::mpsc::TryRecvError::Disconnected) {
            File::open(&path).unwrap();
        }
    });
    isolation::rerun_current_test();
    drop(running);
    opener.join().unwrap();
}
