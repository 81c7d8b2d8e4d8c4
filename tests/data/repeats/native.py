"""Checks behaviour of pools that their broker could change."""

import gc
import multiprocessing
import os
import resource
import time
from concurrent.futures import BrokenExecutor, ProcessPoolExecutor

FORK = multiprocessing.get_context("fork")


def resources():
    gc.collect()
    with open(f"/proc/self/task/{os.getpid()}/children") as children:
        return children.read(), *(
            len(os.listdir("/proc/self/" + it)) for it in ("fd", "task")
        )


def results_keep_their_order():
    for _ in range(15):
        with FORK.Pool(1) as pool:
            assert list(pool.imap_unordered(abs, range(5))) == [*range(5)]


def crash_with_lock():
    """Another worker's result then waits for the lock for ever."""
    executor._result_queue._wlock.acquire()
    barrier.wait()
    time.sleep(0.1)  # Either order must work, but this one is harder.
    os._exit(1)


def finish_later():
    barrier.wait()


def send_slowly():
    """Its message to the broker has no flags, and is complete only after the other worker's tasks."""
    fd = multiprocessing.current_process()._mos_channel.fileno()
    os.write(fd, b"\0\0\0\2\0")
    barrier.wait()
    barrier.wait()
    os.write(fd, b"\0")


def a_slow_transfer_delays_no_other():
    with FORK.Pool(2) as pool:
        slow = pool.apply_async(send_slowly)
        barrier.wait()
        assert pool.map(abs, [-1] * 9) == [1] * 9
        barrier.wait()
        slow.get()


def large_messages_take_turns():
    items = [bytes([n]) * (n % 3 * 12 << 20) for n in range(12)]
    with FORK.Pool(6, maxtasksperchild=9) as pool:
        assert pool.map(bytes, items, 1) == items


def many_workers_fit():
    gc.collect()
    resource.setrlimit(resource.RLIMIT_NOFILE, (100, 100))
    with FORK.Pool(35) as pool:
        assert pool.map(abs, [-1] * 50) == [1] * 50


barrier = FORK.Barrier(2)
before = resources()
results_keep_their_order()
with ProcessPoolExecutor(2, FORK) as executor:
    futures = [executor.submit(it) for it in (crash_with_lock, finish_later)]
    assert all(isinstance(it.exception(), BrokenExecutor) for it in futures)
executor = futures = None
if os.environ["MOS_RETRY_TASKS"] == "all":  # Otherwise a Pool has no broker.
    a_slow_transfer_delays_no_other()
large_messages_take_turns()
many_workers_fit()
while resources() != before:
    time.sleep(0.02)
