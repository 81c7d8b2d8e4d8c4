"""Usage: returns.py CASE MEGABYTES

Allocates on node 2, gives mos a reason to bring the process home, and prints where it then runs.
"""

import mmap
import os
import resource
import signal
import sys
import time


def ask(name, value=None):
    if value is None:
        return os.open("/proc/self/" + name, os.O_CREAT)
    return os.open("/proc/self/" + name, os.O_CREAT | os.O_WRONLY, value)


def wait_for(name):
    while not os.path.exists(name):
        time.sleep(0.05)


def require_home():
    signal.setitimer(signal.ITIMER_VIRTUAL, 1000)
    signal.setitimer(signal.ITIMER_VIRTUAL, 0)
    print(ask("whereami"), flush=True)


def allocate():
    ask("migrate", 2)
    data.append(b"x" * size)


def first():
    require_home()
    ask("lock", 1)
    if case == "regrow":
        data.clear()
    os.mkdir("first")
    wait_for("unlock")
    ask("lock", 0)
    os.read(reader, 1)


def second():
    wait_for("first")
    require_home()
    os.write(writer, b"x")


def spin_after_freeing():
    require_home()
    data.clear()
    os.mkdir("first")
    while not os.path.exists("done"):
        pass


def use_all_fds():
    wait_for("first")
    resource.setrlimit(resource.RLIMIT_NOFILE, (40, 40))
    try:
        while os.dup(0) < 39:
            pass
        print(ask("whereami"), flush=True)
    finally:
        os.mkdir("done")


def end_protection():
    resource.setrlimit(resource.RLIMIT_FSIZE, (resource.RLIM_INFINITY,) * 2)
    print(ask("whereami"))


def use_shared_memory():
    while not os.path.exists("stop"):
        for _ in range(1000):
            shared[0] = 1
    print(ask("whereami"))


def take_turn():
    while ask("whereami"):
        for _ in range(1000):
            shared[0] = 1
    print(ask("whereami"), flush=True)
    os.mkdir(f"turns/{os.getpid()}")
    while len(os.listdir("turns")) < 2:
        time.sleep(0.2)


def shrink():
    data.clear()
    idle()


def idle():
    open("ready", "w").close()
    wait_for("stop")
    print(ask("whereami"))


def run(step):
    allocate()
    step()
    sys.exit(any(it.count(b"x") != size for it in data))


case, size = sys.argv[1], int(sys.argv[2]) << 20
data = []
pairs = {
    "turns": (first, second),
    "regrow": (first, second),
    "fds": (spin_after_freeing, use_all_fds),
    "sharers": (take_turn, take_turn),
}
if case in ("shared", "sharers"):
    with open("shared", "w+b") as file:
        file.truncate(4096)
        shared = mmap.mmap(file.fileno(), 0)
if case in pairs:
    reader, writer = os.pipe()
    children = [os.fork() or run(step) for step in pairs[case]]
    sys.exit(any([os.waitpid(child, 0)[1] for child in children]))  # noqa: C419
if case == "mapped":
    table = mmap.mmap(
        os.open("table", os.O_RDONLY), 0, mmap.MAP_PRIVATE, mmap.PROT_READ
    )
steps = {
    "syscall": require_home,
    "shared": use_shared_memory,
    "limit": end_protection,
    "shrunk": shrink,
}
run(steps.get(case, idle))
