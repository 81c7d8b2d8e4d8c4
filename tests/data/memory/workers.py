"""Usage: workers.py pool|limited|fork|single COUNT MEGABYTES

Each worker prints the node on which it allocates, and keeps its memory until all have theirs.
"""

import os
import sys
import time


def work(_=None):
    os.write(1, b"%d\n" % os.open("/proc/self/whereami", os.O_CREAT))
    data = b"x" * (megabytes << 20)
    os.mkdir(f"started/{os.getpid()}")
    while len(os.listdir("started")) < count:
        time.sleep(0.2)
    return len(data)


kind, count, megabytes = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
if kind == "single":
    work()
elif kind == "fork":
    children = [os.fork() or os._exit(not work()) for _ in range(count)]
    sys.exit(any([os.waitpid(child, 0)[1] for child in children]))  # noqa: C419
else:
    import multiprocessing

    with multiprocessing.get_context("fork").Pool(
        count, maxtasksperchild=1 if kind == "limited" else None
    ) as pool:
        pool.map(work, range(count), 1)
