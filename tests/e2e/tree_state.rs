//! The state that a checkpoint of a process tree restores. The stress suite runs these tests too,
//! with remote processes and with a job that keeps running after its checkpoint.

use crate::support::fixtures::trees::script;

/// Connections with each other, lists for `epoll`, children that are waited for by it, locks, an alarm, a pseudo-terminal.
#[test]
fn what_they_have_open_they_have_again() {
    script(
        r#"
        cat >talk.py <<'END'
import asyncio, os
async def client(port, n):
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    total = 0
    for i in range(30):
        writer.write(b"%d %d\n" % (n, i)); await writer.drain()
        total += int(await reader.readline()); await asyncio.sleep(0.02)
        if (n, i) == (0, 8):
            open("mark", "w").close()
            while not os.path.exists("go"): await asyncio.sleep(0.02)
    writer.close(); return total
async def serve(reader, writer):
    while line := await reader.readline():
        a, b = line.split(); writer.write(b"%d\n" % (int(a) * 100 + int(b))); await writer.drain()
    writer.close()
async def main():
    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    child = await asyncio.create_subprocess_shell("sleep 0.8; echo child", stdout=asyncio.subprocess.PIPE)
    port = server.sockets[0].getsockname()[1]
    print(await asyncio.gather(*[client(port, n) for n in range(4)]), (await child.communicate())[0], child.returncode)
asyncio.run(main())
END
        cat >locks.py <<'END'
import fcntl, multiprocessing, os, pty, signal, time
signals = []
signal.signal(signal.SIGALRM, lambda *all: signals.append(1))
signal.setitimer(signal.ITIMER_REAL, 0.5, 0.2)
file = open("lock", "w"); fcntl.lockf(file, fcntl.LOCK_EX)
ours, theirs = multiprocessing.Pipe()
def send():
    for i in range(20): theirs.send(("row", i)); time.sleep(0.03)
    theirs.send(None)
child = multiprocessing.Process(target=send); child.start()
shell, master = pty.fork()
if shell == 0: os.execlp("sh", "sh", "-c", "tty -s && stty -echo && echo ready && read line </dev/tty && echo got $line")
text = b""
while b"ready" not in text: text += os.read(master, 1000)
open("mark", "w").close()
while not os.path.exists("go"): time.sleep(0.02)
rows = [row for row in iter(ours.recv, None)]
child.join(); os.write(master, b"words\n")
while True:
    try: text += os.read(master, 1000)
    except OSError: break
os.waitpid(shell, 0)
while not signals: time.sleep(0.05)
signal.setitimer(signal.ITIMER_REAL, 0)
if os.fork() == 0:
    try: fcntl.lockf(open("lock", "r+"), fcntl.LOCK_EX | fcntl.LOCK_NB); os._exit(1)
    except OSError: os._exit(0)
print(len(rows), text, os.wait()[1])
END
        try $python talk.py
        try $python locks.py
        "#,
    );
}

/// Not accepted yet, shut one way, reset, ended by a server that is none of them, and with more on its way than the receiver has room for.
#[test]
fn connections_are_saved_at_any_stage() {
    script(
        r#"
        cat >ends.py <<'END'
import socket, time
server = socket.create_server(("127.0.0.1", 0)); print(server.getsockname()[1], flush=True)
while True:
    with server.accept()[0] as theirs: theirs.send(b"bye")
END
        cat >stages.py <<'END'
import os, select, socket, struct, time
def ended(end):
    events = select.poll(); events.register(end, select.POLLRDHUP); events.poll()
    return end
def rest(end):
    try: return b"".join(iter(lambda: end.recv(100), b""))
    except ConnectionResetError: return b""
server = socket.create_server(("127.0.0.1", 0))
def pair(): return socket.create_connection(server.getsockname()), server.accept()[0]
asks, answers = pair(); asks.send(b"question"); asks.shutdown(socket.SHUT_WR); ended(answers)
resets, reset = pair(); resets.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)); resets.close(); ended(reset)
outside = ended(socket.create_connection(("127.0.0.1", int(open("port").read()))))
local = socket.socket(socket.AF_UNIX); local.bind(""); local.listen()
def goes(): return os.path.exists("go")
def child(work):
    if os.fork() == 0: work(); os._exit(0)
def call(family, address):
    while not goes():
        with socket.socket(family) as end: end.connect(address); end.send(b"a"); assert end.recv(1) == b"b"
    with socket.socket(family) as end: end.connect(address)
def serve(listener):
    while True:
        time.sleep(0.01)
        with listener.accept()[0] as end:
            if not end.recv(1): return
            end.send(b"b")
def fill():
    drains.close()
    while not goes(): fills.sendall(bytes(range(256)) * 256)
    fills.shutdown(socket.SHUT_WR)
def drain():
    fills.close()
    while part := drains.recv(1 << 16, socket.MSG_WAITALL): assert part == bytes(range(256)) * 256; time.sleep(0.002)
fills, drains = pair(); child(fill); child(drain); fills.close(); drains.close()
for listener in server, local:
    family, address = listener.family, listener.getsockname()
    child(lambda: (server.close(), local.close(), call(family, address))); child(lambda: serve(listener))
    listener.close()
open("mark", "w").close()
statuses = [os.wait()[1] for child in range(6)]
answers.send(b"answer to " + rest(answers)); answers.close()
print(statuses, rest(asks), rest(reset), rest(outside))
END
        $python ends.py >port & all=$!; until_ok test -s port
        try $python stages.py
        [ "$(cat out)" = "[0, 0, 0, 0, 0, 0] b'answer to question' b'' b'bye'" ] || fail "$(cat out)"
        "#,
    );
}

/// Signals in their number, with their senders and for whichever thread takes them; timers that are due; a file that never had a name; files that tell of them.
#[test]
fn what_waits_for_them_waits_again() {
    script(
        r#"
        cat >waits.py <<'END'
import ctypes, os, select, signal, struct, tempfile, threading, time
from signal import SIGALRM, SIGRTMIN, SIGUSR1
signal.pthread_sigmask(signal.SIG_BLOCK, {SIGALRM, SIGRTMIN, SIGUSR1})
child = os.fork()
if child == 0:
    for number in [SIGUSR1] + [SIGRTMIN] * 20: os.kill(os.getppid(), number)
    os._exit(0)
os.wait(); signal.pthread_kill(threading.get_ident(), SIGRTMIN)
signal.setitimer(signal.ITIMER_REAL, 0.01, 0.01)
while SIGALRM not in signal.sigpending(): time.sleep(0.01)
libc = ctypes.CDLL(None); clock = libc.timerfd_create(1, 0)
libc.timerfd_settime(clock, 0, struct.pack("4q", 0, 10**7, 0, 10**7), None); select.select([clock], [], [])
file = tempfile.TemporaryFile(); file.write(b"kept"); file.flush()
other = os.fork()
if other == 0: signal.pause()
told = {pid: open(f"/proc/{pid}/stat") for pid in (os.getpid(), other)}
open("mark", "w").close()
while not os.path.exists("go"): time.sleep(0.02)
assert all(file.read().split()[0] == str(pid) for pid, file in told.items())
os.kill(other, signal.SIGKILL); os.wait()
def senders(number): return [info.si_pid == child for info in iter(lambda: signal.sigtimedwait({number}, 0), None)]
other = threading.Thread(target=lambda: print(senders(SIGUSR1))); other.start(); other.join()
for again in range(3): signal.sigwait({SIGALRM}); os.read(clock, 8)
print(senders(SIGRTMIN) == [False] + [True] * 20, os.pread(file.fileno(), 9, 0))
END
        try $python waits.py
        [ "$(echo $(cat out))" = "[True] True b'kept'" ] || fail "$(cat out)"
        "#,
    );
}

/// A socket with a name in its process's directory, one that has no port yet, and a list for `epoll` of which a child has other things by the same numbers.
#[test]
fn each_has_its_own_names_and_numbers() {
    script(
        r#"
        cat >own.py <<'END'
import os, select, signal, socket, time
def wait():
    while not os.path.exists("../go"): time.sleep(0.02)
os.makedirs("inner", exist_ok=True); os.chdir("inner")
if os.path.exists("door"): os.unlink("door")
door = socket.socket(socket.AF_UNIX); door.bind("door"); door.listen()
later, events = socket.socket(), select.epoll(); events.register(door, select.EPOLLIN)
if (child := os.fork()) == 0:
    reads, writes = os.pipe(); os.write(writes, b"x"); os.dup2(reads, door.fileno())
    open("../mark", "w").close(); signal.pause()
wait(); socket.socket(socket.AF_UNIX).connect("door"); door.accept(); later.bind(("127.0.0.1", 0))
print(events.poll(0)); os.kill(child, signal.SIGKILL); os.wait()
END
        echo mine >door
        try $python own.py
        [ "$(cat out door | xargs)" = "[] mine" ] || fail "$(cat out door)"
        "#,
    );
}

#[test]
fn a_shell_goes_on_with_its_children_and_traps() {
    script(
        r#"
        cat >work.sh <<'END'
trap 'echo signal' USR1
exec 6<<<"here text"
(sleep 0.6; kill -USR1 $$; sleep 0.4; exit 3) & child=$!
touch mark
until [ -e go ]; do sleep 0.03; done; sleep 0.8
read -u 6 text; echo "$text"
wait $child; status=$?; [ $status -lt 128 ] || { wait $child; status=$?; }
echo "status $status"
seq 200000 | sed 's/7/x/' | awk '{ s = (s * 31 + length($0) + $1) % 1000003 } END { print s }' | { read sum; echo "sum $sum"; }
exit 5
END
        try bash work.sh
        "#,
    );
}

#[test]
fn workers_find_their_locks_numbers_and_shared_memory() {
    script(
        r#"
        cat >pool.py <<'END'
import mmap, multiprocessing, os, struct, subprocess, threading, time
shared = mmap.mmap(-1, 8192)
def work(n):
    s = 0
    for i in range(30000): s = (s * 31 + i * n) % 1000003
    shared[8 * (n % 100):8 * (n % 100) + 8] = struct.pack("q", s)
    return s, os.getppid()
def started(n, found): found.append(int(subprocess.run(["sh", "-c", f"sleep 0.05; echo {n * n}"], capture_output=True).stdout))
if __name__ == "__main__":
    total, found = 0, []
    threads = [threading.Thread(target=started, args=(n, found)) for n in range(8)]
    with multiprocessing.Pool(3) as pool:
        for n, (result, parent) in enumerate(pool.imap(work, range(400))):
            total = (total * 7 + result) % 1000003
            assert parent == os.getpid()
            if n == 50:
                for thread in threads: thread.start()
                open("mark", "w").close()
        while not os.path.exists("go"): time.sleep(0.02)
        for thread in threads: thread.join()
    print(total, sum(found), sum(struct.unpack("100q", shared[:800])))
END
        try $python pool.py
        "#,
    );
}

/// Limits, orphans, a parent's end, a child that SIGPIPE has ended, a pipe without a reader, a view of a file that is written, closed memory.
#[test]
fn they_stand_as_they_stood() {
    script(
        r#"
        cat >stands.py <<'END'
import ctypes, mmap, os, resource, signal, time
libc = ctypes.CDLL(None)
def child(work):
    pid = os.fork()
    if pid == 0: work(); os._exit(0)
    return pid
def wait():
    while not os.path.exists("go"): time.sleep(0.02)
def bound(): libc.prctl(1, signal.SIGTERM); os.write(ready, b"."); signal.pause()
libc.prctl(36, 1); hears, ready = os.pipe()
parent = child(lambda: (child(bound), os.read(hears, 1), os.write(ready, b"!!"), wait()))
reads, writes = os.pipe(); os.close(reads)
broken = child(lambda: (signal.signal(signal.SIGPIPE, signal.SIG_DFL), os.write(writes, b"x")))
os.waitid(os.P_PID, broken, os.WEXITED | os.WNOWAIT)
file = open("viewed", "w+b", 0); file.write(b"before"); view = mmap.mmap(file.fileno(), 6, prot=mmap.PROT_READ)
closed = mmap.mmap(-1, 4096); closed[:4] = b"kept"; at = ctypes.c_void_p(ctypes.addressof(ctypes.c_char.from_buffer(closed)))
libc.mprotect(at, 4096, 0)
resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 30, 1 << 31)); resource.setrlimit(resource.RLIMIT_NOFILE, (200, 300))
import fcntl, termios
while fcntl.ioctl(hears, termios.FIONREAD, b"0000")[0] != 2: time.sleep(0.01)
open("mark", "w").close()
while not os.path.exists("go"):
    try: os.write(writes, b"x"); print("somebody reads")
    except BrokenPipeError: pass
os.pwrite(file.fileno(), b"after!", 0); libc.mprotect(at, 4096, 3)
print(os.waitpid(broken, 0)[1], os.waitpid(parent, 0)[1], os.wait()[1], view[:], closed[:4])
print(resource.getrlimit(resource.RLIMIT_FSIZE), resource.getrlimit(resource.RLIMIT_NOFILE))
END
        try $python stands.py
        [ "$(head -1 out)" = "13 0 15 b'after!' b'kept'" ] || fail "$(cat out)"
        "#,
    );
}
