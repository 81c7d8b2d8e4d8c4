"""Usage: many_fds.py plain|lock|lease|mapped

Prints where the workers of a pool run if they inherit 300 pipes. Each locks a file first, or inherits a lease,
or a mapped file that is open for writing.
"""

import fcntl
import mmap
import multiprocessing
import os
import sys

WORKERS, CASE = 6, sys.argv[1]


def create(name):
    return os.open(f"{name}-{os.getpid()}", os.O_RDWR | os.O_CREAT)


def task(barrier):
    if CASE == "lock":
        fcntl.lockf(create("lock"), fcntl.LOCK_EX)
    os.close(os.open(".", os.O_RDONLY))
    for reader, writer in pipes[::100]:
        assert os.fstat(reader).st_ino == os.fstat(writer).st_ino
    node = os.open("/proc/self/whereami", os.O_CREAT)
    barrier.wait()
    return node


context = multiprocessing.get_context("fork")
with context.Manager() as manager:
    barrier, pipes = manager.Barrier(WORKERS), [os.pipe() for _ in range(300)]
    if CASE == "lease":
        fcntl.fcntl(create("lease"), fcntl.F_SETLEASE, fcntl.F_WRLCK)
    if CASE == "mapped":
        os.ftruncate(fd := create("mapped"), 4096)
        mapping = mmap.mmap(fd, 4096, access=mmap.ACCESS_COPY)
    with context.Pool(WORKERS) as pool:
        print("nodes", *sorted(pool.map(task, [barrier] * WORKERS, 1)))
