"""growth.py CASE checks pools that start their workers on demand, under mosrun --workers=N."""

import multiprocessing
import multiprocessing.pool
import os
import queue
import resource
import signal
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import contextmanager
from multiprocessing import resource_tracker
from multiprocessing.shared_memory import SharedMemory
from unittest import mock

N = os.cpu_count()
NODE = len(os.environ["MOS_HOME_CPUS"].split(","))
FORK = multiprocessing.get_context("fork")
BLOCKED_AT_IMPORT = signal.pthread_sigmask(signal.SIG_BLOCK, [])
barrier = shard = None


def started():
    return len(multiprocessing.active_children())


def threads():
    for items in queue.Queue(), queue.SimpleQueue():
        with ThreadPoolExecutor() as pool:
            sums = [pool.submit(sum, iter(items.get, None)) for _ in range(N)]
            pool.submit(list, map(items.put, [*range(100), *[None] * N]))
        assert all(it.done() for it in sums)
        assert sum(it.result() for it in sums) == 4950
    with multiprocessing.pool.ThreadPool() as pool:
        assert sorted(pool.map(threading.Barrier(N).wait, [None] * N)) == [*range(N)]


def refuse_all(*_):
    return False


@contextmanager
def without_warden():
    """Its rule needs three seconds. Only the hook's own rule is left to start threads."""
    with mock.patch.object(sys.modules["_mos_growth"].warden, "admit", refuse_all):
        yield


def meet_in_threads(wait=lambda it: it.result()):
    meeting = threading.Barrier(N, timeout=100)
    with ThreadPoolExecutor() as pool:
        futures = [pool.submit(meeting.wait) for _ in range(N)]
        wait(futures[-1])
    assert {it.result() for it in futures} == {*range(N)}
    with multiprocessing.pool.ThreadPool() as pool:
        assert {*pool.map(meeting.wait, [None] * N)} == {*range(N)}


def spin_until(future):
    while not future.done():
        pass


def spin_in_new_thread(future):
    with ThreadPoolExecutor(1) as other:
        other.submit(spin_until, future)


def beside_busy_work():
    ThreadPoolExecutor().shutdown()
    child = subprocess.Popen(["sh", "-c", "while :; do :; done"])
    try:
        with without_warden():
            meet_in_threads()
    finally:
        child.kill()
        child.wait()
    with without_warden():
        meet_in_threads(spin_until)
        meet_in_threads(spin_in_new_thread)


def compute_for(seconds):
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        pass
    return threading.get_ident()


def run_command(seconds):
    subprocess.run(["sleep", str(seconds)], check=True)
    return threading.get_ident()


def compute_in_thread(seconds):
    with ThreadPoolExecutor(1) as inner:
        inner.submit(compute_for, seconds)
    return threading.get_ident()


def working_threads():
    """A pool does not grow while its threads compute, or wait for their own commands or busy threads."""
    for task in compute_for, run_command, compute_in_thread:
        with ThreadPoolExecutor() as pool, without_warden():
            size = pool._max_workers
            futures = [pool.submit(task, 1.2 * (it < size)) for it in range(N)]
            assert len({it.result() for it in futures}) <= size == pool._max_workers


def threads_at_exit():
    """Python waits for the threads that the executor starts late, too."""
    meeting, pool = threading.Barrier(N), ThreadPoolExecutor()

    def task():
        assert threading.current_thread().daemon == (sys.hexversion < 0x03090000)
        assert not [it for it in threading.enumerate() if "Dummy" in it.name]
        if meeting.wait() == 0:
            print("ok")

    for _ in range(N):
        pool.submit(task)
    sys.exit()


def interpreters():
    """For Python 3.14 and later. The tasks wait for a byte from the last one."""
    from concurrent.futures import InterpreterPoolExecutor

    reader, writer = os.pipe()
    with InterpreterPoolExecutor() as pool:
        reads = [pool.submit(os.read, reader, 1) for _ in range(N)]
        pool.submit(os.write, writer, b"." * N)
    assert [it.result() for it in reads] == [b"."] * N


def set_barrier(value):
    global barrier
    barrier = value


def meet(_):
    barrier.wait()
    assert not BLOCKED_AT_IMPORT, BLOCKED_AT_IMPORT
    return (
        os.environ["PHASE"],
        os.getcwd(),
        os.getppid(),
        multiprocessing.parent_process().pid,
    )


def late_workers(method):
    """Workers that start late have the state from when their pool was made."""
    context = multiprocessing.get_context(method)
    os.environ["PHASE"], directory = "before", os.getcwd()
    with context.Pool(None, set_barrier, [context.Barrier(N)]) as pool:
        assert started() == NODE
        os.environ["PHASE"] = "after"
        os.chdir("/")
        (state,) = set(pool.map(meet, range(N)))
        assert state[:2] == ("before", directory) and started() == N
    os.chdir(directory)


def late_executor():
    set_barrier(FORK.Barrier(N))
    os.environ["PHASE"] = "before"
    with ProcessPoolExecutor(None, FORK) as pool:
        assert pool.submit(abs, -1).result() == 1 and started() == NODE
        set_barrier(None)
        results = pool.map(meet, range(N))
    assert set(results) == {("before", os.getcwd(), os.getpid(), os.getpid())}
    with open(f"/proc/self/task/{os.getpid()}/children") as children:
        assert not children.read()


def default_sizes():
    socket.setdefaulttimeout(600)
    with ProcessPoolExecutor(1, FORK) as outer:
        outer.submit(late_executor).result()
        for method in multiprocessing.get_all_start_methods():
            outer.submit(late_workers, method).result()


class Shards:
    count = 0

    def __reduce__(self):
        self.count += 1
        return int, (self.count - 1,)


def set_shard(value, *barriers):
    global shard
    shard = value
    set_barrier(*barriers)


def meet_with_shard(_):
    barrier.wait()
    return shard


def sharded_pool():
    context, shards = multiprocessing.get_context("forkserver"), Shards()
    with context.Pool(None, set_shard, [shards, context.Barrier(N)]) as pool:
        at_first = started()
        assert shards.count == N
        assert sorted(pool.map(meet_with_shard, range(N))) == [*range(N)]
    assert shards.count == N
    return at_first


def pickled_once():
    with ProcessPoolExecutor(1, FORK) as outer:
        assert outer.submit(sharded_pool).result() == NODE
    assert sharded_pool() == N


def compute_in(name):
    """Returns the inode of its pipe to the resource tracker."""
    barrier.wait()
    while time.process_time() < 0.1:
        pass
    SharedMemory(name).close()
    return os.fstat(resource_tracker.getfd()).st_ino


def accounted_pool():
    memory = SharedMemory(create=True, size=1)
    set_barrier(FORK.Barrier(N))
    with FORK.Pool() as pool:
        assert started() == NODE
        trackers = set(pool.map(compute_in, [memory.name] * N, 1))
        pool.close()
        pool.join()
    assert trackers == {os.fstat(resource_tracker.getfd()).st_ino}
    memory.unlink()
    return children_time()


def children_time():
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return min(usage.ru_utime + usage.ru_stime, sum(os.times()[2:4]))


def like_children():
    with ProcessPoolExecutor(1, FORK) as outer:
        inner = outer.submit(accounted_pool).result()
    assert 0.09 * N < inner <= children_time(), (inner, children_time())


def report_and_close(fd):
    os.write(fd, b".")
    os.close(fd)


def all_initializers(waits_for_end):
    """The program may count them once the pool has ended, or once they have closed its pipe."""
    for make in FORK.Pool, lambda *args: ProcessPoolExecutor(None, FORK, *args[1:]):
        reader, writer = os.pipe()
        with make(None, report_and_close, [writer]) as pool, open(reader) as reports:
            assert list(pool.map(abs, [-1])) == [1]
            os.close(writer)
            if not waits_for_end and hasattr(pool, "close"):
                pool.close()
                pool.join()
            elif not waits_for_end:
                pool.shutdown()
            assert reports.read() == "." * N


def initializers():
    with ProcessPoolExecutor(1, FORK) as outer:
        list(outer.map(all_initializers, [False, True]))


def inner_pool(size):
    """All inner pools exist at the same time, and each needs all of its workers."""
    all_pools = barrier
    set_barrier(FORK.Barrier(size))
    with FORK.Pool(size) as pool:
        at_first = started()
        all_pools.wait()
        pool.map(meet, range(size))
        all_pools.wait()
    return at_first


def explicit_sizes():
    os.environ["PHASE"] = "before"
    for size, expected in (3, [3] * 3), (N - 1, [NODE, N - 1, N - 1]):
        set_barrier(FORK.Barrier(3))
        with ProcessPoolExecutor(3, FORK) as outer:
            at_first = sorted(outer.map(inner_pool, [size] * 3))
        assert at_first == expected, at_first


def joblib_pools():
    import joblib

    wait = threading.Barrier(N).wait
    for size in -1, N:
        run = joblib.Parallel(size, prefer="threads")
        assert sorted(run(joblib.delayed(wait)() for _ in range(N))) == [*range(N)]
    os.environ["MOS_IN_WORKER"] = "1"
    with joblib.Parallel(-1) as run:
        assert run([joblib.delayed(abs)(-1)]) == [1] and started() == NODE
    with FORK.Manager() as manager, joblib.Parallel(-1, batch_size=1) as run:
        wait = manager.Barrier(N).wait
        assert sorted(run(joblib.delayed(wait)() for _ in range(N))) == [*range(N)]


if __name__ == "__main__":
    globals()[sys.argv[1]]()
    print("ok")
