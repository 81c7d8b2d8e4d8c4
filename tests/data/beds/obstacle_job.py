"""A job with one obstacle. With a second argument, it follows the remedy of --summary."""

import multiprocessing
import os
import sys
from concurrent.futures import ThreadPoolExecutor

CASE, IS_FIXED = sys.argv[1], len(sys.argv) > 2
STEPS = int(os.environ["STEPS"])


def compute(steps, data=b""):
    x = 1
    for _ in range(steps):
        x = x * 48271 % 2147483647
    return x


def write(steps):
    """Makes a syscall at home every few microseconds, unless it buffers."""
    with open(os.devnull, "wb", buffering=-1 if IS_FIXED else 0) as file:
        for _ in range(steps // 200):
            file.write(b"%d" % compute(200))
            IS_FIXED or os.fstat(file.fileno())


def keep(steps):
    """Changes memory, which the next recovery point has to carry."""
    global kept
    kept = os.urandom(1_000_000)
    return compute(steps)


def spread(function=compute, size=None, tasks=64, steps=STEPS, extra=(), method="fork"):
    with multiprocessing.get_context(method).Pool(size) as pool:
        pool.starmap(function, [(steps // tasks, *extra)] * tasks, chunksize=1)


def serial():
    with multiprocessing.get_context("fork").Pool() as pool:
        pool.map(compute, [STEPS // 640] * 64)
        if IS_FIXED:
            pool.map(compute, [STEPS // 64] * 64)
        else:
            compute(STEPS)


def threads():
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(compute, [STEPS // 64] * 64))


if __name__ == "__mp_main__" and not IS_FIXED:
    # This stands for a large import.
    compute(STEPS // 8)

if __name__ == "__main__":
    {
        "plain": spread,
        "long": lambda: spread(tasks=192, steps=3 * STEPS),
        "serial": serial,
        "threads": spread if IS_FIXED else threads,
        "size": lambda: spread(size=None if IS_FIXED else 1),
        "start": lambda: spread(method="spawn", steps=STEPS // 4),
        "memory": lambda: spread(keep, tasks=192, steps=2 * STEPS),
        "writes": lambda: spread(write, steps=STEPS // 4),
        # Start-up takes seconds on the slow link, and must remain a small part.
        "data": lambda: spread(
            extra=[b"" if IS_FIXED else os.urandom(1_000_000)],
            tasks=384,
            steps=4 * STEPS,
        ),
    }[CASE]()
