"""Usage: growth.py MEMORY.STAT MEGABYTES

Four workers sleep in different ways, while their parent takes what their cgroup has left. It can
reach its final size only without any of them. Each worker then prints its node.
"""

import ctypes
import os
import select
import signal
import sys
import time

MB = 1 << 20
stat, limit = sys.argv[1], int(sys.argv[2]) * MB
size = limit // 6
end, has_ended = os.pipe()
ready, is_ready = os.pipe()


def lock(value):
    os.open("/proc/self/lock", os.O_CREAT | os.O_WRONLY, value)


def poll():
    poller = select.poll()
    poller.register(end)
    return poller.poll(1_000_000) == [(end, select.POLLIN)]


def work(wait):
    def finish(*_):
        os.write(1, b"%d\n" % os.open("/proc/self/whereami", os.O_CREAT))
        os._exit(data.count(b"x") != size)

    data = b"x" * size
    lock(0)
    signal.signal(signal.SIGUSR1, finish)
    os.write(is_ready, b"x")
    if wait():
        finish()
    os._exit(1)


def used():
    with open(stat) as lines:
        values = dict(map(str.split, lines))
    return int(values.get("rss") or values["anon"])


waits = (
    lambda: os.read(os.pipe()[0], 1),
    lambda: ctypes.CDLL(None).sleep(1000),
    lambda: select.select([end], [], [])[0],
    poll,
)
# The balancer must not move the parent instead.
lock(1)
workers = [os.fork() or work(wait) for wait in waits]
for _ in workers:
    os.read(ready, 1)
results = []
while len(results) * MB < limit - size:
    if used() < limit - limit // 20:
        results.append(b"r" * MB)
    else:
        time.sleep(0.05)
os.write(has_ended, b"x")
for worker in workers[:2]:
    os.kill(worker, signal.SIGUSR1)
sys.exit(any([os.waitpid(worker, 0)[1] for worker in workers]))  # noqa: C419
