"""Usage: lasting_job.py NAME single|pool MEGABYTES

Computes until NAME.end exists, in one process or in a pool of the default size, and sleeps while
NAME.pause exists. Each process that computes holds MEGABYTES, and each task appends a line to
NAME.lines. Prints any signal that arrives, and whether each task ran once.
"""

import itertools
import multiprocessing
import os
import signal
import sys
import time
from pathlib import Path

NAME, KIND, SIZE = sys.argv[1], sys.argv[2], int(sys.argv[3]) << 20
memory = bytearray()


def task(number):
    if not memory:
        memory.extend(b"x" * SIZE)
    sum(range(10_000_000))
    assert memory.count(b"x") == SIZE
    with open(f"{NAME}.lines", "a") as lines:
        lines.write(f"{number}\n")


def numbers():
    for number in itertools.count():
        while Path(f"{NAME}.pause").exists():
            time.sleep(0.5)
        if Path(f"{NAME}.end").exists():
            return
        yield number


def in_pool():
    pool = multiprocessing.get_context("fork").Pool()
    workers = multiprocessing.active_children()
    Path(f"{NAME}.pids").write_text("".join(f"{it.pid}\n" for it in workers))
    results = []
    for number in numbers():
        results.append(pool.apply_async(task, [number]))
        if number >= 2 * len(workers):
            results[number - 2 * len(workers)].get()
    pool.close()
    pool.join()
    return [it.get() for it in results]


def alone():
    Path(f"{NAME}.pids").write_text(f"{os.getpid()}\n")
    return [task(it) for it in numbers()]


for each in signal.SIGTERM, signal.SIGCONT, signal.SIGUSR1:
    signal.signal(each, lambda number, _: os.write(1, b"got signal %d\n" % number))
Path(f"{NAME}.root").write_text(os.environ.get("MOSIX_ROOT", ""))
count = len(in_pool() if KIND == "pool" else alone())
lines = sorted(map(int, Path(f"{NAME}.lines").read_text().split()))
print("each task ran once" if lines == list(range(count)) else f"wrong lines: {lines}")
