"""job.py POOL KIND loses a worker during task 1, and prints "right" or the pool's exception."""

import atexit
import bz2
import functools
import importlib
import logging.handlers
import mmap
import multiprocessing
import multiprocessing.connection
import multiprocessing.util
import os
import signal
import subprocess
import sys
import threading
import time
import weakref
from concurrent.futures import ProcessPoolExecutor

POOL, KIND = sys.argv[1:]
TOP = os.getcwd()
FACTOR = 2
# These lose a worker's first task.
FIRST = "first", "initializer_file", "replacement_at_home", "replacement_exits"
kept = []
shared = pipe = None
if __name__ == "__mp_main__" and KIND == "opened_by_import":
    opened = open("log", "a")  # noqa: SIM115
elif __name__ == "__mp_main__" and KIND == "second_buffer":
    opened = open(1, "w", closefd=False)  # noqa: SIM115


class Proxy:
    def __getattr__(self, name):
        return getattr(sys.__stderr__, name)


def migrate(node):
    os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, node)


def log(text):
    with open(TOP + "/log", "a") as file:
        print(text, file=file)


def earlier_task():
    if KIND == "printed":
        print("finished")
    elif KIND == "used_proxy":
        print("finished", file=sys.stderr)
    elif KIND == "wrote_before":
        log(0)
    elif KIND == "buffered":
        kept.append(open("log", "a"))  # noqa: SIM115
        print(0, file=kept[0])
    elif KIND in ("opened_by_import", "second_buffer"):
        print("finished", file=opened)
    elif KIND == "initializer_module":
        print(0, file=sys.modules["keeps_log"].LOG)
    elif KIND == "compressed":
        kept.append(bz2.open("log", "at"))  # noqa: SIM115
        print(0, file=kept[0])
    elif KIND == "reads_fifo":
        kept.append(os.open("fifo", os.O_RDONLY))
        os.read(kept[0], 1)
    elif KIND == "exit_handler":
        atexit.register(functools.partial(log, 0))
    elif KIND == "finalizer":
        weakref.finalize(sys, log, 0)
    elif KIND in ("installed_handler", "reloads"):
        import_installed(KIND)
    elif KIND == "log_records":
        file = logging.FileHandler("log", delay=True)
        logging.root.addHandler(logging.handlers.MemoryHandler(9, target=file))
        logging.warning("0")  # noqa: LOG015
    elif KIND == "duplicate":
        kept.append(os.fdopen(os.dup(1), "w"))
        print("finished", file=kept[0])
    elif KIND == "native_file":
        kept.append(os.open("log", os.O_WRONLY | os.O_CREAT))
    elif KIND == "child":
        kept.append(subprocess.Popen(["sleep", "999"]))
    elif KIND == "thread":
        threading.Thread(target=threading.Event().wait).start()


def import_installed(name):
    sys.path.append(os.path.dirname(__file__) + "/site-packages")
    return importlib.import_module(name)


def create_files():
    """Skips the files that exist, and is lost while it writes the others."""
    directory = os.open(".", os.O_RDONLY)
    openers = {"in_directory": functools.partial(os.open, dir_fd=directory)}
    with open("closed", "w"):
        pass
    names = "new", "empty", TOP + "/absolute", "in_directory", "shared", "linked"
    if os.path.exists("lost"):
        for name in names:
            if not os.path.exists(name):
                with open(name, "w") as file:
                    print("whole", file=file)
        return
    for name in (*names, "existing", "placeholder"):
        mode = "a" if name == "shared" else "w"
        kept.append(open(name, mode, opener=openers.get(name)))  # noqa: SIM115
        if name != "empty":
            print("half", file=kept[-1], flush=True)
    os.link("linked", "other_name")
    subprocess.Popen("exec sleep 999 >of_child", shell=True)
    while not os.path.exists("of_child"):
        time.sleep(0.02)


def open_log(_):
    kept.append(open("log", "a"))  # noqa: SIM115
    print("started", file=kept[-1], flush=True)


def lost_task():
    is_lost = not os.path.exists(TOP + "/lost") or KIND == "always"
    if KIND == "writes":
        log(1)
    elif KIND == "creates_files":
        create_files()
    elif KIND == "asks_location":
        assert os.open("/proc/self/whereami", os.O_CREAT) or not is_lost
    elif KIND == "writes_at_home":
        wait_for("at_home")
        log(1)
        wait_for("away")
        os.pipe()  # It can no longer be rolled back to its departure.
    elif KIND == "writes_after_staying":
        wait_for("at_home")
        log(1)
    elif KIND == "writes_before_loss":
        kept.append(os.open("log", os.O_WRONLY | os.O_CREAT))
    elif KIND == "reloads":
        importlib.reload(import_installed(KIND))
    elif KIND == "flushed_by_import":
        print("unfinished")
        import_installed("flushes")
    elif KIND == "stores":
        shared[0] += 1
    elif KIND == "reads_pipe":
        os.read(pipe.fileno(), 1)
    elif KIND == "reads_fifo":
        os.read(kept[0], 1)
    elif KIND == "crashes":
        os.kill(os.getpid(), signal.SIGKILL)
    elif KIND == "half_sent" and is_lost:
        os.write(multiprocessing.current_process()._mos_channel.fileno(), b"\0\0\1\0\1")
    if is_lost:
        wait_for("loss")


def wait_for(event):
    """The working directory shows where the task is, without being an effect."""
    os.chdir(f"{TOP}/{event}")
    while not os.path.exists("done"):
        time.sleep(0.02)


def task(item):
    number, data = item
    if number == 0:
        earlier_task()
    elif number == 1:
        lost_task()
    return FACTOR * number + len(data)


def waiting_worker(event):
    while True:
        for worker in multiprocessing.active_children():
            try:
                pid = worker.pid
                if (
                    os.readlink(f"/proc/{pid}/cwd") == f"{TOP}/{event}"
                    and pid not in kept
                ):
                    return pid
            except OSError:
                pass
        time.sleep(0.02)


def move(pid, node):
    subprocess.run(
        ["mosmigrate", "--wait", str(pid), node], check=True, stdout=subprocess.DEVNULL
    )


def guests(node):
    listing = subprocess.check_output(["mosnative", "mos", "at", node, "mosps"])
    return [int(it.split()[0]) for it in listing.splitlines()[1:]]


def lose_workers():
    node = "3" if KIND in ("moves", "writes_after_staying") else "2"
    if KIND == "writes_after_staying":
        # MOS_FAULT makes this fail after the worker has stopped.
        command = ["mosmigrate", "--wait", str(waiting_worker("at_home")), "4"]
        assert subprocess.run(command, check=False).returncode
        os.mkdir("at_home/done")
    if KIND == "writes_at_home":
        for event, place in ("at_home", "home"), ("away", node):
            move(waiting_worker(event), place)
            os.mkdir(event + "/done")
    for _ in range(3 if KIND == "always" else 1):
        pid = waiting_worker("loss")
        kept.append(pid)
        if KIND == "creates_files":
            with open("shared", "a") as file:
                print("parent", file=file)
            move(int(subprocess.check_output(["pgrep", "-P", str(pid)])), "home")
        if node == "3":
            move(pid, node)
        os.makedirs("lost", exist_ok=True)
        # Another worker on that node could take the task, and lose it again.
        for other in multiprocessing.active_children():
            if other.pid != pid:
                move(other.pid, "3")
        while len(listed := guests(node)) != 1 + (KIND == "child"):
            time.sleep(0.02)
        for guest in listed:
            os.kill(guest, signal.SIGKILL)


def receive(*arguments):
    global shared, pipe
    shared, pipe = arguments
    shared = shared and mmap.mmap(shared.fileno(), 1)
    if KIND == "initializer":
        log(1)
    if KIND == "replacement_exits" and os.path.exists("lost"):
        os._exit(1)


def make_pool():
    """Returns it with its map function."""
    if POOL == "joblib":
        import joblib

        pool = joblib.Parallel(2)
        pool([joblib.delayed(abs)(0)])
        return pool, lambda f, items: pool(map(joblib.delayed(f), items))
    if POOL == "remote_loky":
        from joblib.externals import loky

        pool = loky.ProcessPoolExecutor(1, initializer=receive, initargs=(shared, pipe))
        return pool, pool.map
    if POOL == "loky":
        from joblib.externals import loky

        has_module = KIND == "initializer_module"
        initializer = __import__("keeps_log").initialize if has_module else None
        pool = loky.ProcessPoolExecutor(1, initializer=initializer)
        pool.submit(abs, 0).result()
        return pool, pool.map
    context = multiprocessing.get_context("spawn" if POOL == "spawn_pool" else "fork")
    if POOL == "executor":
        pool = ProcessPoolExecutor(1, context)
        return pool, pool.map
    initializer = open_log if KIND == "initializer_file" else None
    pool = context.Pool(1, initializer, [1], 9 if POOL == "limited_pool" else None)
    return pool, pool.imap


def main():
    global FACTOR
    for event in "at_home", "away", "loss":
        os.mkdir(event)
    multiprocessing.util.register_after_fork(main, lambda _: migrate(2))
    if KIND in ("used_proxy", "unused_proxy"):
        sys.stderr = Proxy()
    pool, run = make_pool()
    if POOL in ("joblib", "loky") and KIND != "initializer_module":
        for worker in multiprocessing.active_children():
            move(worker.pid, "2")
    if POOL == "pool":
        FACTOR = "not what the pool has inherited"
    with pool:
        if KIND not in FIRST:
            assert list(run(task, [(0, b"")])) == [0]
        size = 65 << 20 if KIND == "large" else 0
        killer = threading.Thread(target=lose_workers, daemon=True)
        killer.start()
        assert list(run(task, [(1, bytes(size))])) == [2 + size]
        killer.join()
        assert list(run(task, [(2, b""), (3, b"")])) == [4, 6]
    return "right"


def run_case():
    global shared, pipe
    if KIND in ("maps", "stores"):
        # Some builds of Python 3.8 lack os.memfd_create(). 1 is MFD_CLOEXEC.
        fd = __import__("ctypes").CDLL(None).memfd_create(b"shared", 1)
        shared = multiprocessing.connection.Connection(fd)
        os.ftruncate(shared.fileno(), 1)
    if KIND == "reads_pipe":
        pipe, writer = multiprocessing.Pipe(False)
        os.write(writer.fileno(), b"12")
    if KIND == "creates_files":
        for name, text in ("existing", "old"), ("placeholder", ""):
            with open(name, "w") as file:
                file.write(text)
    if KIND == "reads_fifo":
        os.mkfifo("fifo")
        os.write(os.open("fifo", os.O_RDWR), b"123")
    try:
        print(main())
    except RuntimeError as error:
        print(type(error).__name__)


if __name__ == "__main__":
    # loky would give each task its own copy of the main module's globals.
    (__import__("job").run_case if POOL == "remote_loky" else run_case)()
