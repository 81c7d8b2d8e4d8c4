"""Makes a process pool fail when mos has lost one of its workers.

Pool would replace the worker and wait for its task for ever. The worker may also have held a lock or
sent half a message, so the pool's queues and the threads that use them are abandoned. A worker that
ends in any other way is left to Pool, because programs rely on its replacement.
"""

import os
from collections import deque
from errno import EOWNERDEAD
from functools import partial, wraps
from importlib import import_module

from _mos_warden import ask

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

SIGKILL = 9
RECHECK_SECONDS = 1
HEADER_BYTES = 4
REMEDY = "see --retry-tasks in mosrun(1)"


class WorkerLostError(RuntimeError):
    pass


def kill(worker):
    """The processes of loky have no such method."""
    getattr(worker._popen, "stop_replacing", lambda: None)()
    try:
        if worker.exitcode is None:
            os.kill(worker.pid, SIGKILL)
    except ProcessLookupError:
        pass


def was_lost(pid: int) -> bool:
    return ask("moslost", pid) == EOWNERDEAD


def require(function: "Callable[..., object]", first: str = "", last: str = "", uses: str = "") -> None:
    """Raises TypeError unless a function has these first and last parameters, and uses these names."""
    while hasattr(function, "__wrapped__"):
        function = function.__wrapped__
    code = function.__code__
    parameters = " ".join(code.co_varnames[: code.co_argcount])
    if not (parameters.startswith(first) and parameters.endswith(last) and set(uses.split()) <= set(code.co_names)):
        raise TypeError(function.__qualname__ + " has changed")


def check(workers):
    """Kills all workers and raises WorkerLostError if one of them was lost."""
    for worker in workers:
        failure = getattr(worker, "_mos_failure", None)
        if failure or worker.exitcode == -SIGKILL and was_lost(worker.pid):
            for other in workers:
                kill(other)
            message = f"mos lost process {worker.pid}, a worker of this pool, on a remote node"
            raise WorkerLostError(f"{message}; {failure or REMEDY}")


def fail(jobs, error):
    """Other threads may still be initializing a job or storing a result, so its value is left alone."""

    class Items(deque):
        def popleft(self):
            return super().popleft() if self else (False, error)

    unfinished = []
    for job in jobs:
        if hasattr(job, "_items"):
            with job._cond:
                job._items = Items(job._items)
                job._cond.notify_all()
        elif not job.ready():
            job.mos_error = error
            unfinished.append(job)
    try:
        for job in unfinished:
            if job._error_callback:
                job._error_callback(error)
    finally:
        for job in unfinished:
            job._event.set()


def patch_result(cls):
    get, successful = cls.get, cls.successful

    @wraps(get)
    def get_unless_lost(self, timeout=None):
        try:
            return get(self, timeout)
        finally:
            if self.mos_error:
                raise self.mos_error from None

    cls.mos_error, cls.get = None, get_unless_lost
    cls.successful = lambda self: not self.mos_error and successful(self)


def patch_cache(cls):
    def add(self, key, job):
        # In this order, a new job is either refused or seen by the thread that fails the jobs.
        dict.__setitem__(self, key, job)
        if self.mos_error:
            raise self.mos_error

    cls.mos_error, cls.__setitem__ = None, add


def checking_reads(run: "Callable[..., None]", parts: "Callable[..., tuple[Any, Any]]") -> "Callable[..., None]":
    """An executor notices the end of a worker by itself, except in the middle of a message.

    run is its manager thread, in whose arguments parts finds the result queue and the workers.
    """
    require(import_module("multiprocessing.connection").Connection._recv, last="read")

    def run_and_check(*args: object) -> None:
        results, workers = parts(*args)
        reader = results._reader

        def read(fd: int, size: int) -> bytes:
            while size > HEADER_BYTES and not reader.poll(RECHECK_SECONDS):
                check(list(workers.values()))
            return os.read(fd, size)

        reader._recv = partial(reader._recv, read=read)
        try:
            run(*args)
        finally:
            del reader._recv

    return run_and_check


def patch_pool(module):
    cls = module.Pool
    reap, join = cls._join_exited_workers, cls.join
    supervise, terminate = cls._handle_workers.__func__, cls._terminate_pool.__func__
    drain = cls._help_stuff_finish
    require(reap, first="pool", last="pool")
    require(supervise, first="cls cache")
    require(terminate, first="cls taskqueue inqueue outqueue pool", last="cache")
    require(drain, first="inqueue", uses="_rlock")
    require(join, uses="_state _pool _worker_handler CLOSE RUN")
    require(module.wait)
    require(module.ApplyResult.__init__, uses="_cache _event _error_callback")
    require(module.IMapIterator.__init__, uses="_cond _items")

    def reap_and_check(workers):
        before = list(workers)
        has_reaped = reap(workers)
        if has_reaped:
            check(before)
        return has_reaped

    def supervise_until_loss(cls, cache, *args):
        try:
            supervise(cls, cache, *args)
        except WorkerLostError as error:
            cache.mos_error = error
            fail(cache.copy().values(), error)

    def drain_unless_lost(tasks, *args):
        while not tasks._rlock.acquire(True, RECHECK_SECONDS):
            check(list(tasks._mos_workers))
        tasks._rlock.release()
        drain(tasks, *args)

    def terminate_unless_lost(cls, pending, tasks, results, workers, *args):
        if hasattr(tasks, "_rlock"):
            tasks._mos_workers = workers
        try:
            if not getattr(args[-1], "mos_error", None):
                terminate(cls, pending, tasks, results, workers, *args)
        except WorkerLostError:  # No result is awaited any more.
            pass

    @wraps(join)
    def join_unless_lost(self):
        if self._state == module.CLOSE and not isinstance(self, module.ThreadPool):
            self._worker_handler.join()
            if self._cache.mos_error:
                raise self._cache.mos_error
        try:
            while self._state != module.RUN and not self._cache.mos_error:
                running = [it.sentinel for it in self._pool if hasattr(it, "sentinel") and it.is_alive()]
                check(self._pool)
                if not running:
                    break
                module.wait(running)
        except WorkerLostError as error:  # All results have arrived.
            self._cache.mos_error = error
        if not self._cache.mos_error:
            join(self)

    patch_cache(module._PoolCache)
    patch_result(module.ApplyResult)
    cls._join_exited_workers, cls.join = staticmethod(reap_and_check), join_unless_lost
    cls._handle_workers, cls._terminate_pool = classmethod(supervise_until_loss), classmethod(terminate_unless_lost)
    cls._help_stuff_finish = staticmethod(drain_unless_lost)


def patch(module):
    if hasattr(module, "_PoolCache"):
        patch_pool(module)
    elif hasattr(module, "_ExecutorManagerThread"):
        cls = module._ExecutorManagerThread
        require(cls.__init__, uses="result_queue processes")
        cls.run = checking_reads(cls.run, lambda it: (it.result_queue, it.processes))
    elif module.__name__ == "concurrent.futures.process":  # Before Python 3.9.
        run = module._queue_management_worker
        require(run, first="executor_reference processes pending_work_items work_ids_queue call_queue result_queue")
        module._queue_management_worker = checking_reads(run, lambda *args: (args[5], args[1]))
