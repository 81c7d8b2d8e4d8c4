"""unseen.py CASE checks that a program behaves as without the hook."""

import contextlib
import fcntl
import functools
import io
import logging
import multiprocessing
import os
import signal
import sys
import tempfile
import threading
import time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from multiprocessing.pool import Pool, ThreadPool
from multiprocessing.queues import SimpleQueue
from pathlib import Path

FORK = multiprocessing.get_context("fork")


def children():
    found = set()
    for thread in os.listdir("/proc/self/task"):
        path = f"/proc/self/task/{thread}/children"
        with contextlib.suppress(OSError), open(path) as file:
            found.update(map(int, file.read().split()))
    return found


def no_extra_child():
    signals, (reader, writer) = [], os.pipe()
    signal.signal(signal.SIGCHLD, lambda *_: signals.append(1))
    os.register_at_fork(after_in_child=lambda: os.write(writer, b"."))
    for make in FORK.Pool, lambda size: ProcessPoolExecutor(size, FORK):
        signals.clear()
        with make(3) as pool:
            assert list(pool.map(abs, [-1])) == [1]
            assert children() == {it.pid for it in multiprocessing.active_children()}
            assert len(children()) == 3 and not signals
            if hasattr(pool, "close"):
                pool.close()
                pool.join()
        assert os.read(reader, 99) == b"..."


def close_and_wait(fd):
    os.close(fd)
    barrier.wait()


def closed_pipes():
    """The reader sees the end of a pipe once each worker has closed it."""
    global barrier
    for in_task in False, True:
        barrier = FORK.Barrier(3)
        reader, writer = os.pipe()
        initializer = None if in_task else close_and_wait
        with FORK.Pool(3, initializer, [writer]) as pool:
            os.close(writer)
            if in_task:
                pool.map(close_and_wait, [writer] * 3, 1)
            assert os.read(reader, 1) == b""


def released_lock():
    with tempfile.NamedTemporaryFile() as name:
        for _ in range(10):
            with open(name.name) as file:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                with FORK.Pool(2) as pool:
                    pool.apply(abs, [0])


def no_fd_remains():
    FORK.Lock()
    before = os.listdir("/proc/self/fd")
    for make in FORK.Pool, lambda size: ProcessPoolExecutor(size, FORK):
        with make(2) as pool:
            list(pool.map(abs, [0]))
        del pool
        assert len(os.listdir("/proc/self/fd")) == len(before)


class Logger:
    """Like many such classes, it writes a line for each flush."""

    def write(self, text):
        os.write(log.fileno(), text.encode())

    def flush(self):
        os.write(log.fileno(), b"flushed\n")


def only_own_output():
    global log
    with tempfile.TemporaryFile() as log, tempfile.TemporaryFile() as output:
        saved = os.dup(1)
        os.dup2(output.fileno(), 1)
        print("header")
        with contextlib.redirect_stdout(Logger()):
            pool = FORK.Pool(1, maxtasksperchild=9)
            pool.map(abs, range(5), 1)
            pool.close()
            pool.join()
        sys.stdout.flush()
        os.dup2(saved, 1)
        assert os.pread(output.fileno(), 99, 0) == b"header\n"
        # Before the fork, and at the worker's exit.
        assert os.pread(log.fileno(), 99, 0) == b"flushed\n" * 2


class Proxy:
    target = None

    def __getattr__(self, name):
        return getattr(self.target, name)


class Tagger(io.StringIO):
    def write(self, text):
        return super().write(sys._getframe(1).f_code.co_name + text)


def print_through_proxy(text):
    assert not vars(sys.stdout) and not vars(sys.stderr)
    sys.stdout.target = io.StringIO()
    print(text, end="")
    sys.stderr.write(text)
    return vars(sys.stdout).pop("target").getvalue(), sys.stderr.getvalue()


def close_end(ends):
    ends[0].close()


def dropped_pipe():
    """The program drops its copy of a pipe end in initargs, and does not close it."""
    reader, *ends = multiprocessing.Pipe(False)
    with multiprocessing.get_context("spawn").Pool(1, close_end, [ends]):
        ends.clear()
        assert reader.poll(None)


def own_streams():
    Proxy.target = io.StringIO()
    with contextlib.redirect_stdout(Proxy()), contextlib.redirect_stderr(Tagger()):
        pool = FORK.Pool(1)
    with pool:
        first, second = pool.map(print_through_proxy, "ab", 1)
    assert first == ("a", "print_through_proxya") and second[0] == "b", (first, second)


def survives_sigterm():
    """This hangs natively. Under mos, a worker that is merely remote can be as late."""
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    with FORK.Pool(1, signal.sigwait, [[signal.SIGTERM]]):
        (worker,) = multiprocessing.active_children()
    assert worker.exitcode == 0


def announce_and_sleep(path):
    os.mkdir(path)
    while True:
        time.sleep(0.02)


def occupy_worker(pool):
    with tempfile.TemporaryDirectory() as directory:
        pool.apply_async(announce_and_sleep, [f"{directory}/started"])
        while not os.listdir(directory):
            time.sleep(0.02)


def exit_with_results_lock(*_):
    multiprocessing.current_process()._args[1]._wlock.acquire()
    os._exit(0)


def killed_with_lock(make=FORK.Pool):
    """This hangs natively, where the task handler needs that lock for its sentinel."""

    def items():
        is_iterating.set()
        while worker.is_alive():
            time.sleep(0.02)
        yield 0

    is_iterating = threading.Event()
    arguments = [signal.SIGTERM, exit_with_results_lock]
    with make(1, initializer=signal.signal, initargs=arguments) as pool:
        (worker,) = multiprocessing.active_children()
        occupy_worker(pool)
        pool.imap(int, items())
        is_iterating.wait()


def killed_with_joblibs_lock():
    from joblib.pool import PicklingPool

    killed_with_lock(functools.partial(PicklingPool, context=FORK))


class Results(SimpleQueue):
    """The hook cannot know in which format a subclass sends its items."""


class Channel:
    """Has only what a Pool needs of the queue for its results."""

    def __init__(self, ctx):
        queue = ctx.SimpleQueue()
        self.put, self._reader = queue.put, queue._reader


def pool_with_results(kind, *args, **kwargs):
    class Custom(Pool):
        def _setup_queues(self):
            super()._setup_queues()
            self._outqueue = kind(ctx=FORK)
            self._quick_get = self._outqueue._reader.recv

    return Custom(*args, **kwargs, context=FORK)


def killed_with_own_lock():
    killed_with_lock(functools.partial(pool_with_results, Results))


def terminate_during_callback(pool):
    """The callback outlasts the worker and the first, brief join() of the hook. Returns its result."""

    def join(thread, timeout=None):
        if thread is pool._result_handler:
            while worker.is_alive():
                time.sleep(0.02)
            timeouts.append(timeout)
            if timeout is None or len(timeouts) > 1:
                is_awaited.set()
        original(thread, timeout)

    def callback(_):
        is_called.set()
        is_awaited.wait()

    is_called, is_awaited, timeouts = threading.Event(), threading.Event(), []
    (worker,) = multiprocessing.active_children()
    result = pool.apply_async(int, callback=callback)
    is_called.wait()
    original, threading.Thread.join = threading.Thread.join, join
    pool.terminate()
    threading.Thread.join = original
    return result


def own_results():
    for kind in Results, Channel:
        pool = pool_with_results(kind, 1)
        assert pool.apply(abs, [-1]) == 1
        assert terminate_during_callback(pool).ready()
        pool = pool_with_results(kind, 1)
        result = pool.apply_async(abs, [-2])
        pool.close()
        pool.join()
        assert result.get() == 2


def reused_results():
    """The program's queue is still open after terminate() has waited for a callback."""
    queue = FORK.SimpleQueue()
    assert terminate_during_callback(pool_with_results(lambda ctx: queue, 1)).ready()
    while not queue.empty():
        queue.get()
    with pool_with_results(lambda ctx: queue, 1) as second:
        assert second.apply(abs, [-1]) == 1


def results_from_thread():
    """A callback terminates the pool while a worker's thread waits to send the rest of a result."""

    def callback(_):
        while not queue._reader.poll():
            time.sleep(0.02)
        pool.terminate()
        has_terminated.set()

    queue, has_terminated = FORK.Queue(), threading.Event()
    queue.cancel_join_thread()
    pool = pool_with_results(lambda ctx: queue, 1)
    (worker,) = multiprocessing.active_children()
    assert pool.apply(os.getpid) == pool.apply(os.getpid) == worker.pid
    pool.apply_async(int, callback=callback)
    pool.apply_async(bytes, [8 << 20])
    has_terminated.wait()


def exit_within_result(*_):
    results = multiprocessing.current_process()._args[1]
    os.write(results._writer.fileno(), (999).to_bytes(4, "big") + b"half")
    os._exit(0)


def killed_within_result():
    """This hangs natively, where the result handler waits for the rest."""

    def callback(_):
        is_called.set()
        while worker.is_alive():
            time.sleep(0.02)

    is_called = threading.Event()
    with FORK.Pool(1, signal.signal, [signal.SIGTERM, exit_within_result]) as pool:
        (worker,) = multiprocessing.active_children()
        pool.apply_async(int, callback=callback)
        is_called.wait()
        occupy_worker(pool)


def interrupted_terminate():
    """An exception ends terminate() while it waits for a worker."""

    def interrupt():
        del worker.join
        raise KeyboardInterrupt

    pool = FORK.Pool(1, signal.signal, [signal.SIGTERM, signal.SIG_IGN])
    (worker,) = multiprocessing.active_children()
    occupy_worker(pool)
    worker.join = interrupt
    with contextlib.suppress(KeyboardInterrupt):
        pool.terminate()
    assert "join" not in vars(worker)
    worker.kill()
    pool.join()


def joined_during_terminate():
    """The log handler delays terminate() at its start, until join() has returned."""

    class Delay(logging.Handler):
        def handle(self, record):
            if record.msg == "finalizing pool":
                os.write(writer, b".")
                has_joined.wait()

    has_joined, (reader, writer) = threading.Event(), os.pipe()
    multiprocessing.get_logger().addHandler(Delay())
    multiprocessing.get_logger().setLevel(logging.DEBUG)
    pool = FORK.Pool(1)
    pool.apply_async(os.read, [reader, 1])
    pool.close()
    with ThreadPoolExecutor(1) as threads:
        terminated = threads.submit(pool.terminate)
        try:
            pool.join()
        finally:
            has_joined.set()
        terminated.result()


def fork_and_return(reader, writer):
    if not os.fork():
        os.close(writer)
        os.read(reader, 1)
        os._exit(0)


class Named:
    pass


class Process(FORK.Process, Named):
    pass


class Context(type(FORK)):
    Process = Process


def join_ignores_grandchildren():
    pipe = os.pipe()
    pool = Context().Pool(1)
    pool.apply(fork_and_return, pipe)
    pool.close()
    pool.join()


def no_traced_file():
    """Coverage tools ignore file names in angle brackets."""
    files = set()
    sys.settrace(lambda frame, *_: files.add(frame.f_code.co_filename))
    with FORK.Pool(1) as pool:
        pool.apply(os.cpu_count)
    sys.settrace(None)
    hook = os.environ.get("PYTHONPATH", "none").split(":")[0]
    assert any("pool.py" in it for it in files)
    assert not [it for it in files if it.startswith(hook)], files


def inspect_worker():
    process = multiprocessing.current_process()
    hooked = {it for it in vars(process) if it.startswith("_mos")} - {"_mos_role"}
    sockets = [it for it in Path("/proc/self/fd").iterdir() if it.is_socket()]
    return hooked, len(sockets)


def started_by_library():
    """Only without --retry-tasks. A template or broker would show as a socket."""
    expected = inspect_worker()
    for context in FORK, multiprocessing.get_context("spawn"):
        for tasks in None, 9:
            with context.Pool(2, int, maxtasksperchild=tasks) as pool:
                assert pool.apply(inspect_worker) == expected == inspect_worker()
        with ProcessPoolExecutor(2, context) as executor:
            assert executor.submit(inspect_worker).result() == expected
            assert inspect_worker() == expected


def borrowed_sizes():
    """A size that is taken from another pool is an ordinary number."""
    with ProcessPoolExecutor() as executor, FORK.Pool() as pool:
        for size in executor._max_workers, pool._processes:
            assert type(size) is int
            meeting = threading.Barrier(size)
            with ThreadPoolExecutor(size) as threads:
                assert len(set(threads.map(meeting.wait, [60] * size))) == size
            with ThreadPool(size) as threads:
                assert len(set(threads.map(meeting.wait, [60] * size))) == size


def replaced_thread_class():
    threading.Thread = functools.partial(threading.Thread, daemon=False)
    with ThreadPoolExecutor() as pool:
        assert pool.submit(abs, -1).result() == 1


def meet(_):
    return barrier.wait(60)


def enlarged():
    """The pools of the default size may have delayed workers."""
    global barrier
    for make, size in (FORK.Pool, 1), (FORK.Pool, None), (ThreadPool, None):
        count = (size or os.cpu_count()) + 1
        barrier = FORK.Barrier(count)
        with make(size) as pool:
            pool._processes += 1
            pool._repopulate_pool()
            assert len(pool._pool) == count
            assert len(set(pool.map(meet, range(count), 1))) == count


if __name__ == "__main__":
    globals()[sys.argv[1]]()
    print("ok")
