"""stuck.py KIND waits for ever for a worker that is lost on node 2. Another worker is on node 3."""

import multiprocessing
import os
import signal
import sys

context = multiprocessing.get_context("fork")


def migrate(node):
    os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, node)


def task():
    migrate(2)
    os.mkdir("waiting")
    signal.pause()


if sys.argv[1] == "manager":
    queue = context.Manager().Queue()
    context.Process(target=task).start()
    queue.get()
else:
    context.Pool(2, migrate, [3]).apply(task)
