"""replaced.py CASE [ARGUMENT...] loses the only worker of a pool that is on node 2."""

import atexit
import multiprocessing
import os
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import BrokenExecutor, ProcessPoolExecutor, wait
from contextlib import suppress
from functools import partial

FORK, SPAWN = map(multiprocessing.get_context, ["fork", "spawn"])
barrier = settings = None


def kill_guest():
    listing = subprocess.check_output(["mosnative", "mos", "at", "2", "mosps"])
    os.kill(int(listing.splitlines()[1].split()[0]), signal.SIGKILL)


def migrate():
    os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, 2)


def wait_until(condition):
    while not condition():
        time.sleep(0.02)


def lose_once():
    """Returns in the replacement."""
    if not os.path.exists("waiting"):
        migrate()
        os.mkdir("waiting")
        signal.pause()


def after_loss(get):
    wait_until(lambda: os.path.exists("waiting"))
    kill_guest()
    result = get()
    os.rmdir("waiting")
    return result


def describe(is_lost):
    if is_lost:
        lose_once()
    process = multiprocessing.current_process()
    return process.name, process._identity, process.pid, os.getppid()


def check_identity(submit):
    first, second = submit(False)(), after_loss(submit(True))
    assert all(a != b for a, b in zip(first[:3], second)), (first, second)
    assert first[3] == second[3] == os.getpid()
    (child,) = multiprocessing.active_children()
    assert (child.name, child.pid) == (second[0], second[2])


def identities():
    for context, tasks in (FORK, None), (FORK, 9), (SPAWN, None):
        with context.Pool(1, maxtasksperchild=tasks) as pool:
            check_identity(lambda it: pool.apply_async(describe, [it]).get)
    for context in FORK, SPAWN:
        with ProcessPoolExecutor(1, context) as executor:
            check_identity(lambda it: executor.submit(describe, it).result)


def phase():
    lose_once()
    return os.environ["PHASE"]


def with_loky():
    from joblib.externals import loky

    os.environ["PHASE"] = "before"
    with loky.ProcessPoolExecutor(1, env={"OWN": "own"}) as executor:
        check_identity(lambda it: executor.submit(describe, it).result)
        os.environ["PHASE"] = "after"
        assert after_loss(executor.submit(phase).result) == "before"
        assert executor.submit(os.getenv, "OWN").result() == "own"
    check_initargs(
        partial(
            loky.ProcessPoolExecutor,
            1,
            context=loky.backend.get_context("loky_init_main"),
        )
    )


def keep(value):
    global settings
    settings = value


def state():
    return settings["phase"], phase(), os.getcwd()


def first_state():
    """The large argument is kept in a file."""
    for method in multiprocessing.get_all_start_methods():
        os.environ["PHASE"] = "before"
        value = {"phase": "before", "data": bytes(2 << 20)}
        with multiprocessing.get_context(method).Pool(1, keep, [value]) as pool:
            value["phase"] = os.environ["PHASE"] = "after"
            result = after_loss(pool.apply_async(state).get)
        assert result == ("before", "before", os.getcwd()), (method, result)


def inherited():
    lose_once()
    return settings, multiprocessing.current_process().settings[0]


def change(value, name):
    global settings
    settings = value[0] = name


def check_inherited(submit, value, name):
    """The worker was forked in the phase with this name. Its replacement is lost too."""
    change(value, "later")
    for _ in range(2):
        assert (result := after_loss(submit(inherited))) == (name, name), result


def later_forks():
    """A pool forks a new worker after the last task of one, and after a crash."""
    value = [None]
    for tasks, name in (3, "first"), (3, "recycled"), (None, "crashed"):
        change(value, "first")
        with FORK.Pool(1, keep_in_process, [value], tasks) as pool:
            if name != "first":
                change(value, name)
                (worker,) = pool._pool
                if tasks:
                    pool.map(abs, range(tasks), 1)
                else:
                    pool.apply_async(os._exit, [1])
                while pool._pool in ([], [worker]):
                    time.sleep(0.02)
            check_inherited(lambda it: pool.apply_async(it).get, value, name)


def forked_loky():
    """Its replacement exits when it is idle, as any worker does."""
    from joblib.externals import loky

    value = [None]
    change(value, "first")
    with loky.ProcessPoolExecutor(
        1, context=FORK, timeout=1, initializer=keep_in_process, initargs=[value]
    ) as executor:
        future = executor.submit(eval, "__import__('__main__').inherited()")
        (lock,) = (it._worker_exit_lock for it in executor._processes.values())
        change(value, "later")
        assert (result := after_loss(future.result)) == ("first", "first"), result
        assert all(it._worker_exit_lock is lock for it in executor._processes.values())


def meet(_):
    """Only the added worker is lost."""
    if settings == "added":
        lose_once()
    barrier.wait()
    return settings


def added_worker():
    global barrier, settings
    barrier, settings = FORK.Barrier(2), "first"
    with FORK.Pool(1) as pool:
        settings = "added"
        pool._processes += 1
        pool._repopulate_pool()
        settings = "later"
        result = after_loss(pool.map_async(meet, range(2), 1).get)
    assert sorted(result) == ["added", "first"], result


class Shards:
    """Unpickles as the number of times that it had been pickled."""

    count = 0

    def __reduce__(self):
        self.count += 1
        return int, (self.count - 1,)


def keep_in_process(value):
    """loky gives each function its own copy of the globals."""
    multiprocessing.current_process().settings = value


def given():
    lose_once()
    return multiprocessing.current_process().settings


def check_initargs(make):
    value = {"phase": "before", "shard": Shards()}
    with make(initializer=keep_in_process, initargs=[value]) as pool:
        call = getattr(pool, "submit", None) or pool.apply_async
        results = [call(it) for it in (int, given)]
        value["phase"] = "after"
        result = after_loss(getattr(results[1], "result", None) or results[1].get)
    assert result == {"phase": "before", "shard": 0}, result
    assert value["shard"].count == 1


def same_initargs():
    for context in SPAWN, multiprocessing.get_context("forkserver"):
        check_initargs(partial(ProcessPoolExecutor, 1, context))
    check_initargs(partial(SPAWN.Pool, 1, maxtasksperchild=9))


def write(fd):
    lose_once()
    os.write(fd, b"data")


def inherited_pipe():
    """Only the lost worker had it."""
    reader, writer = os.pipe()
    with FORK.Pool(1) as pool:
        os.close(writer)
        after_loss(pool.apply_async(write, [writer]).get)
        assert os.read(reader, 9) == b"data"
    assert os.read(reader, 9) == b""


def write_after_silence(fd):
    """The template checks the worker's fds several times while the original is not there."""
    saved, is_first = os.dup(fd), not os.path.exists("waiting")
    os.dup2(os.open(os.devnull, os.O_WRONLY), fd)
    time.sleep(is_first)
    lose_once()
    os.write(saved, b"data")


def redirected_pipe():
    reader, writer = os.pipe()
    with FORK.Pool(1) as pool:
        after_loss(pool.apply_async(write_after_silence, [writer]).get)
    assert os.read(reader, 9) == b"data"


def hold_output():
    global settings
    settings = open("log", "w")  # noqa: SIM115
    migrate()


def loss_after_last_result():
    with ProcessPoolExecutor(1, SPAWN) as executor:
        executor.submit(hold_output).result()
        kill_guest()
        wait_until(lambda: not multiprocessing.active_children())
        try:
            executor.shutdown()
        except BrokenExecutor as error:
            assert "mos lost process" in str(error)
        else:
            raise AssertionError("its output is missing")


def leave_open(make):
    global settings
    executor = make()
    executor.submit(hold_output).result()
    kill_guest()
    settings = executor, open("unflushed", "w")  # noqa: SIM115
    print("kept", file=settings[1])
    return executor


def unclosed():
    leave_open(partial(ProcessPoolExecutor, 1, SPAWN))


def closed_by_exit_handler():
    atexit.register(leave_open(partial(ProcessPoolExecutor, 1, SPAWN)).shutdown)


def closed_without_waiting():
    leave_open(partial(ProcessPoolExecutor, 1, SPAWN)).shutdown(wait=False)


def in_thread(function):
    thread = threading.Thread(target=function)
    thread.start()
    thread.join()


def closed_by_thread():
    in_thread(leave_open(partial(ProcessPoolExecutor, 1, SPAWN)).shutdown)


def caught_by_thread():
    in_thread(loss_after_last_result)


def unclosed_in_child():
    child = FORK.Process(target=unclosed)
    child.start()
    child.join()
    sys.exit(child.exitcode)


def unclosed_loky():
    from joblib.externals import loky

    leave_open(partial(loky.ProcessPoolExecutor, 1, context=SPAWN))


def unread_futures():
    """Only the futures have the error, and the program drops them."""
    with ProcessPoolExecutor(1, SPAWN) as executor:
        executor.submit(lose_once)
        executor.submit(print, "missing")
        after_loss(int)
    os.mkdir("finished")


def cancelled_future():
    """It is queued ahead of another one when the pool fails."""
    with ProcessPoolExecutor(1, SPAWN) as executor:
        futures = [executor.submit(lose_once) for _ in range(9)]
        assert futures[-2].cancel()
        after_loss(partial(wait, futures))
        assert isinstance(futures[-1].exception(), BrokenExecutor)


def unwatched_worker():
    """After an idle timeout, loky's manager is waiting again when submit() starts a worker."""
    from joblib.externals import loky

    def is_waiting():
        frame = sys._current_frames()[executor._executor_manager_thread.ident]
        return executor._work_ids.empty() and frame.f_code.co_name == "select"

    def wait_and_launch(process):
        wait_until(is_waiting)
        return launch(process)

    executor = loky.get_reusable_executor(1, timeout=1)
    executor.submit(int).result()
    wait_until(lambda: not executor._processes and is_waiting())
    cls = executor._context.Process
    launch, cls._Popen = cls._Popen, staticmethod(wait_and_launch)
    error = after_loss(executor.submit(lose_once).exception)
    assert isinstance(error, BrokenExecutor)


def unwatched_worker_in_child():
    """A nested pool makes no reports of progress, which would wake the manager."""
    child = FORK.Process(target=unwatched_worker)
    child.start()
    child.join()
    assert child.exitcode == 0


def started_during_failure():
    """loky's pool fails just after it has started a further worker, which it does not know yet."""
    from joblib.externals import loky

    def launch_and_lose(process):
        popen = launch(process)
        kill_guest()
        wait_until(lambda: executor._executor_manager_thread_wakeup._closed)
        return popen

    executor = loky.get_reusable_executor(1, timeout=None)
    executor.submit(migrate).result()
    cls = executor._context.Process
    launch, cls._Popen = cls._Popen, staticmethod(launch_and_lose)
    loky.get_reusable_executor(2, timeout=None)
    wait_until(lambda: not multiprocessing.active_children())
    with suppress(BrokenExecutor):
        executor.submit(int)
        raise AssertionError("the pool has not failed")


def resized(size, expected):
    """loky resizes its pool of two before its manager has noticed a loss."""
    sys.modules["numpy"] = None  # joblib starts faster without it.
    from joblib.externals import loky

    def leave_home():
        migrate()
        return os.getpid()

    def delay_manager(_):
        """loky cannot make its pool smaller without the manager."""
        is_delayed.set()
        wait_until(lambda: executor._max_workers == size)
        if size > 2:
            is_resized.wait()

    def outcome():
        try:
            assert executor.submit(abs, -1).result() == 1
        except loky.BrokenProcessPool:
            return "broken"
        wait_until(lambda: len(executor._processes) == size)
        return "replaced"

    size, go = int(size), f"go-{os.getpid()}"
    is_delayed, is_resized = threading.Event(), threading.Event()
    executor = loky.get_reusable_executor(2, timeout=None)
    guest = executor.submit(leave_home).result()
    future = executor.submit(wait_until, lambda: os.path.exists(go))
    future.add_done_callback(delay_manager)
    os.mkdir(go)
    is_delayed.wait()
    kill_guest()
    os.waitid(os.P_PID, guest, os.WEXITED | os.WNOWAIT)
    assert loky.get_reusable_executor(size, timeout=None) is executor
    is_resized.set()
    assert outcome() == expected


def read_futures():
    """A program that has seen the error decides what follows, even after shutdown()."""
    for read in "result", "exception":
        with ProcessPoolExecutor(1, SPAWN) as executor:
            future = executor.submit(lose_once)
            after_loss(int)
        with suppress(BrokenExecutor):
            assert isinstance(getattr(future, read)(), BrokenExecutor)


def loss_before_large_tasks():
    """Before Python 3.11.5, an executor that breaks in this state hangs natively."""
    with ProcessPoolExecutor(1, FORK) as executor:
        executor.submit(hold_output).result()
        executor.submit(lose_once)
        last = [executor.submit(len, bytes(200_000)) for _ in range(3)][-1]
        assert isinstance(after_loss(last.exception), BrokenExecutor)


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
    print("ok")
