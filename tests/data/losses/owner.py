"""owner.py METHOD NODE...: the process of an executor is lost on node 2.

It has an idle worker on each NODE, where 0 is home. The first of them holds the lock of the task queue.
One more worker, at home, is in a task that waits until the FIFO "input" ends, and has a large result.
"""

import multiprocessing
import os
import signal
import sys
import threading
import time
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

NODES = [int(it) for it in sys.argv[2:]]


def migrate(node):
    os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, node)


def initialize(started):
    global barrier
    barrier = started


def leave(node):
    if node:
        migrate(node)
    barrier.wait()


def take_turn(node, index):
    leave(node)
    while not os.path.exists(f"turn-{index}"):
        time.sleep(0.02)


def task():
    leave(0)
    text = Path("input").read_text()
    threading.Timer(0.1, Path("result").write_text, [text]).start()
    return bytes(1 << 20)


def own_pool():
    context = multiprocessing.get_context(sys.argv[1])
    size = len(NODES) + 1
    with ProcessPoolExecutor(
        size, context, initialize, [context.Barrier(size)]
    ) as pool:
        pool.submit(task)
        futures = [pool.submit(take_turn, it, n) for n, it in enumerate(NODES)]
        for index, future in enumerate(futures):
            os.mkdir(f"turn-{index}")
            future.result()
        migrate(2)
        os.mkdir("waiting")
        signal.pause()


if __name__ == "__main__":
    owner = multiprocessing.get_context("fork").Process(target=own_pool)
    owner.start()
    owner.join()
    sys.exit(3 if owner.exitcode == -signal.SIGKILL else 1)
