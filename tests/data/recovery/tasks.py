"""tasks.py CASE [START_METHOD]: kills the hosts while a pool's only worker is remote, and checks its results.

Needs `mosrun --workers -L -h`, and the command that kills the hosts in $NODE_DIES.
"""

import concurrent.futures
import ctypes
import fcntl
import hashlib
import mmap
import multiprocessing
import os
import re
import select
import signal
import subprocess
import sys
import threading
import time
import tty

PR_SET_NAME = 15

state = hashlib.sha256()
signals = []
memory = bytearray()


def wait_until(condition, *args):
    while not condition(*args):
        time.sleep(0.02)


def node_of(pid):
    rows = [
        it.split() for it in subprocess.check_output(["mosps"], text=True).splitlines()
    ]
    return next((it[2] for it in rows if it[0] == str(pid)), None)


def node_dies():
    subprocess.run(os.environ["NODE_DIES"], shell=True, check=True)


def move(pid):
    subprocess.run(
        ["mosmigrate", "--wait", str(pid), "2"], check=True, stdout=subprocess.DEVNULL
    )


def remote_pool():
    pool = multiprocessing.Pool(1)
    move(pool.apply(os.getpid))
    return pool


def step(data):
    """Its result depends on all earlier steps of the process."""
    state.update(repr(data).encode())
    return state.hexdigest()


def check_steps(pool, count):
    assert pool.map(step, range(count), 1) == list(map(step, range(count)))


def burst():
    with remote_pool() as pool:
        worker = pool.apply(os.getpid)
        check_steps(pool, 200)
        for number, result in enumerate(pool.imap(step, range(1000))):
            assert result == step(number)
            if number == 20:
                node_dies()
        assert pool.apply(os.getpid) == worker
        print(node_of(worker))


def twice():
    with remote_pool() as pool:
        for _ in range(2):
            check_steps(pool, 100)
            node_dies()
        check_steps(pool, 100)


def executor():
    with concurrent.futures.ProcessPoolExecutor(1) as pool:
        move(pool.submit(os.getpid).result())
        for _ in range(2):
            assert list(pool.map(step, range(100))) == list(map(step, range(100)))
            if node_of(pool.submit(os.getpid).result()) == "2":
                node_dies()


def read_inputs(name):
    import fractions

    for volatile in ["/proc/stat", "/proc/uptime", "/dev/urandom"]:
        with open(volatile, "rb") as file:
            file.read(100)
    with open(name) as file:
        return step(
            [file.read(), sorted(os.listdir("inputs")), fractions.Fraction(1, 3)]
        )


def read_length(name):
    with open(name) as file:
        return step(len(file.read()))


def write(name, text):
    with open(name, "w") as file:
        file.write(text)


def reading(task, between):
    os.makedirs("inputs", exist_ok=True)
    write("inputs/data", "old")
    with remote_pool() as pool:
        assert pool.apply(task, ["inputs/data"]) == task("inputs/data")
        between()
        node_dies()
        check_steps(pool, 3)


def inputs():
    reading(read_inputs, lambda: None)


def changed_file():
    """The repeated task would have the same result."""
    reading(read_length, lambda: write("inputs/data", "new"))


def list_inputs(name):
    """It opens no device, since a gap would then end with a point that has the listing."""
    return step(sorted(os.listdir(os.path.dirname(name))))


def changed_directory():
    reading(list_inputs, lambda: write("inputs/further", ""))


def note_mapped_byte():
    step(memory[0])


def mapped(is_used_again):
    """No result shows the file's old contents before the loss."""
    global memory
    write("mapped", "a" * 100_000)
    with open("mapped") as file:
        memory = mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ)
    with remote_pool() as pool:
        pool.apply(note_mapped_byte)
        note_mapped_byte()
        with open("mapped", "r+") as file:
            file.write("b")
        if is_used_again:
            pool.apply(note_mapped_byte)
            note_mapped_byte()
        subprocess.run(
            os.environ["NODE_DIES"], shell=True, check=False, stderr=subprocess.DEVNULL
        )
        check_steps(pool, 3)


def changed_mapping():
    mapped(False)


def reused_mapping():
    mapped(True)


def note_shared_value():
    step(memory.value)


def changed_shared_memory():
    global memory
    memory = multiprocessing.RawValue("i", 1)
    with remote_pool() as pool:
        pool.apply(note_shared_value)
        note_shared_value()
        memory.value = 2
        node_dies()
        check_steps(pool, 3)


def note_time(name):
    step(os.stat(name).st_mtime_ns)


def touched_directory():
    """No result shows the time before the loss."""
    os.mkdir("touched")
    with remote_pool() as pool:
        pool.apply(note_time, ["touched"])
        note_time("touched")
        os.utime("touched", (1, 1))
        node_dies()
        check_steps(pool, 3)


def random_step():
    data = os.urandom(8)
    step(data)
    return data


def irreproducible():
    with remote_pool() as pool:
        step(pool.apply(random_step))
        node_dies()
        check_steps(pool, 3)


def late_effect(deadline):
    if time.time() > deadline:
        os.mkdir("effect")


def new_effect():
    with remote_pool() as pool:
        deadline = time.time() + 2
        pool.apply(late_effect, [deadline])
        assert time.time() < deadline
        wait_until(lambda: time.time() > deadline)
        node_dies()
        check_steps(pool, 3)


def rewrite(number):
    global memory
    memory = bytearray([number]) * (100 << 20)
    return step(number)


def last_byte():
    return memory[-1]


def large():
    with remote_pool() as pool:
        assert pool.map(rewrite, range(4), 1) == list(map(step, range(4)))
        node_dies()
        assert pool.apply(last_byte) == 3


def count_up():
    memory[::4096] = bytes([memory[0] + 1]) * (len(memory) // 4096)
    return memory[0], sum(memory[1::4096])


def resident_mb(pid):
    with open(f"/proc/{pid}/statm") as file:
        return int(file.read().split()[1]) >> 8


def discarded():
    """Home discards its copy of a large worker, which the last point needs."""
    with multiprocessing.Pool(1) as pool:
        worker = pool.apply(os.getpid)
        pool.apply(rewrite, [1])
        move(worker)
        assert pool.apply(count_up) == (2, 25600)
        wait_until(lambda: resident_mb(worker) < 50)
        for count in 3, 4:
            node_dies()
            assert pool.apply(count_up) == (count, 25600)


def handle_signals():
    signal.signal(signal.SIGUSR1, lambda *_: signals.append(step("signal")))


def count_signals():
    return len(signals)


def signalled():
    """The signal must come after the repeated tasks."""
    with multiprocessing.Pool(1, handle_signals) as pool:
        worker = pool.apply(os.getpid)
        move(worker)
        check_steps(pool, 300)
        node_dies()
        os.kill(worker, signal.SIGUSR1)
        wait_until(pool.apply, count_signals)
        step("signal")
        check_steps(pool, 3)


def threaded_step(data):
    results = []
    thread = threading.Thread(
        target=lambda: (results.append(step(data)), time.sleep(600)), daemon=True
    )
    thread.start()
    wait_until(len, results)
    return results[0]


def threads():
    with remote_pool() as pool:
        assert pool.map(threaded_step, range(3), 1) == list(map(step, range(3)))
        node_dies()
        check_steps(pool, 3)


def run_threads():
    """Ends 20 threads, and then waits for the loss of its node."""
    results = []
    for number in range(20):
        thread = threading.Thread(target=results.append, args=[number])
        thread.start()
        thread.join()
    print(flush=True)
    wait_until(lambda: os.path.exists("lost"))
    return results


def ended_threads():
    with remote_pool() as pool:
        points = count_points()
        results = pool.apply_async(run_threads)
        wait_until(lambda: os.path.getsize("out"))
        assert count_points() < points + 10, count_points() - points
        node_dies()
        write("lost", "")
        assert results.get() == list(range(20))
        check_steps(pool, 3)


def put_from_two_threads(deadline):
    """The thread is first before the deadline, and last in a replay."""
    is_replay, done = time.time() > deadline, []

    def put():
        time.sleep(0.5 * is_replay)
        done.append(memory[0].put("thread"))
        time.sleep(600)

    threading.Thread(target=put, daemon=True).start()
    wait_until(lambda: is_replay or done)
    memory[1].put("main")
    wait_until(len, done)


def interleaved():
    global memory
    memory = [multiprocessing.SimpleQueue() for _ in range(2)]
    with remote_pool() as pool:
        deadline = time.time() + 2
        pool.apply(put_from_two_threads, [deadline])
        wait_until(lambda: time.time() > deadline)
        node_dies()
        check_steps(pool, 3)
    assert [it.get() for it in memory] == ["thread", "main"]
    assert all(it.empty() for it in memory)


def run_command(script):
    return step(
        subprocess.run(
            script, shell=True, capture_output=True, input=b"in", check=True
        ).stdout
    )


def command():
    with remote_pool() as pool:
        assert pool.apply(run_command, ["echo ran >>commands; cat"]) == step(b"in")
        node_dies()
        check_steps(pool, 3)
    with open("commands") as file:
        assert file.read() == "ran\n"


def running_command():
    os.mkfifo("rest")
    with remote_pool() as pool:
        result = pool.apply_async(
            run_command, ["echo $$ >child.new; mv child.new child; exec cat - rest"]
        )
        wait_until(os.path.exists, "child")
        with open("child") as child, open("rest", "w") as rest:
            subprocess.run(
                ["mosmigrate", "--wait", child.read().strip(), "home"], check=True
            )
            node_dies()
            rest.write("out")
        assert result.get() == step(b"inout")


def count_points(pattern="point of"):
    with open(os.environ["MOS_LOG_FILE"]) as log:
        return len(re.findall(pattern, log.read()))


def busy_pipe():
    """The program is no worker, and has inherited its pipes."""
    code = "import os\ntotal = 0\nwhile data := os.read(0, 1): total += data[0]; os.write(1, b'%d\\n' % total)"
    command, total = [sys.executable, "-c", code], 0
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0
    ) as child:

        def exchange_without_points():
            nonlocal total
            before = count_points()
            for number in range(8):
                total += number
                child.stdin.write(bytes([number]))
                assert int(child.stdout.readline()) == total
            return count_points() == before

        exchange_without_points()
        move(child.pid)
        while not exchange_without_points():
            pass
        node_dies()
        exchange_without_points()
    assert child.returncode == 0


def print_line(fd, line):
    os.write(fd, line.encode() if line else os.urandom(8))


def print_by_turns(writer, stamp=str):
    """Returns the lines that the worker and its parent have written to the fd, before and after a loss."""
    lines = []
    with remote_pool() as pool:

        def print_without_points():
            before = count_points()
            for _ in range(4):
                lines.extend(f"{len(lines)} {who}\n" for who in ("worker", "parent"))
                pool.apply(print_line, [writer, stamp(lines[-2])])
                print_line(writer, lines[-1])
            return count_points() == before

        assert any(print_without_points() for _ in range(8))
        node_dies()
        print_without_points()
    return "".join(lines)


def shared_file(stamp=str):
    with open("printed", "w") as file:
        lines = print_by_turns(file.fileno(), stamp)
    with open("printed") as file:
        assert file.read() == lines


def shared_pipe():
    reader, writer = os.pipe()
    lines = print_by_turns(writer)
    assert os.read(reader, 1 << 16).decode() == lines


def irreproducible_output():
    shared_file(lambda line: None)


def runtime():
    """Behaves like a JVM: it starts named threads, watches the machine, and prints to a shared file."""
    prctl = ctypes.CDLL(None).prctl
    old_files = [os.open(it, os.O_RDONLY) for it in ["records", "/proc/uptime"]]
    os.write(2, b"ready\n")
    os.read(0, 1)
    is_named = threading.Event()

    def compile_forever():
        prctl(PR_SET_NAME, b"compiler")
        is_named.set()
        threading.Event().wait()

    threading.Thread(target=compile_forever).start()
    is_named.wait()
    for fd in old_files:
        os.read(fd, 30)
    for _ in range(os.urandom(1)[0] % 32):
        os.open("/proc/sys/vm/overcommit_memory", os.O_RDONLY)
    fcntl.fcntl(1, fcntl.F_GETFL)
    with open("records") as records:
        for line in records.read().splitlines(True):
            print_line(1, line)
    wait_until(os.path.exists, "lost")
    print_line(1, "end\n")
    os._exit(0)


def copy_input():
    print_line(1, sys.stdin.read())
    os._exit(0)


def print_and_start_threads():
    os.write(2, b"ready\n")
    os.read(0, 1)
    for _ in range(3):
        print_line(1, None)
        threading.Thread(target=threading.Event().wait).start()
    print_line(1, None)
    wait_until(os.path.exists, "lost")
    os._exit(0)


def idle_sibling():
    """Another program only has the file open, so irreproducible output is undone. Threads need no point."""
    command = [sys.executable, __file__, "print_and_start_threads"]
    pipe = subprocess.PIPE
    with open("stamps", "w") as file:
        sibling = subprocess.Popen(["cat"], stdin=pipe, stdout=file)
        child = subprocess.Popen(command, stdin=pipe, stdout=file, stderr=pipe)
    child.stderr.readline()
    move(child.pid)
    before = count_points(r"point of .*Ok")
    os.write(child.stdin.fileno(), b".")
    wait_until(lambda: os.path.getsize("stamps") == 32)
    assert count_points(r"point of .*Ok") <= before + 2
    node_dies()
    write("lost", "")
    assert child.wait() == 0, child.stderr.read()
    assert os.path.getsize("stamps") == 32
    sibling.communicate()


def contended_file():
    """The program is no worker, and its writes could be undone until another process writes."""
    write("records", "first\nsecond\n")
    command, pipe = [sys.executable, __file__], subprocess.PIPE
    with open("printed", "w") as file:
        sibling = subprocess.Popen([*command, "copy_input"], stdin=pipe, stdout=file)
        child = subprocess.Popen(
            [*command, "runtime"], stdin=pipe, stdout=file, stderr=pipe
        )
    child.stderr.readline()
    move(child.pid)
    os.write(child.stdin.fileno(), b".")
    wait_until(lambda: os.path.getsize("printed") == os.path.getsize("records"))
    sibling.communicate(b"sibling\n")
    node_dies()
    write("lost", "")
    assert child.wait() == 0, child.stderr.read()
    with open("printed") as file:
        assert file.read() == "first\nsecond\nsibling\nend\n"


def write_block(fd):
    return os.write(fd, b"x" * 4000)


def blocked_terminal():
    """A point replaces the log while a write waits for the reader."""
    reader, writer = os.openpty()
    tty.setraw(writer)
    with remote_pool() as pool:
        counts = pool.map_async(write_block, [writer] * 25, 1)
        wait_until(lambda: not select.select([], [writer], [], 0)[1])
        # No point need follow, but one that interrupts the write does so within this time.
        points, end = count_points(), time.monotonic() + 3
        wait_until(lambda: count_points() > points + 1 or time.monotonic() > end)
        while not counts.ready():
            if select.select([reader], [], [], 0.1)[0]:
                os.read(reader, 1 << 16)
    assert set(counts.get()) == {4000}, counts.get()


def open_duplicates():
    fd = os.open("records", os.O_RDWR)
    return fd, os.dup(fd)


def skip_and_overwrite(reader, writer):
    os.read(reader, 1)
    os.write(writer, b"x")


def duplicate_offset():
    """A recovery undoes the read, and so moves the offset of the other fd too."""
    write("records", "." * 40)
    with remote_pool() as pool:
        fds = pool.apply(open_duplicates)
        for number in range(20):
            pool.apply(skip_and_overwrite, fds)
            if number == 10:
                node_dies()
    with open("records") as file:
        assert file.read() == ".x" * 20


if __name__ == "__main__":
    multiprocessing.set_start_method(sys.argv[2] if len(sys.argv) > 2 else "fork")
    globals()[sys.argv[1]]()
    print("ok")
