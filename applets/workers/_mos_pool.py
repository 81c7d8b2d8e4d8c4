"""The adapter for Pool and ThreadPool, of multiprocessing and of multiprocess.

Natively, a Pool replaces a dead worker and waits for its task for ever. If the task cannot be repeated,
this fails its jobs, and abandons its queues and the threads that use them.
"""

from __future__ import annotations

import functools
from _thread import RLock, get_ident
from collections import deque
from contextlib import suppress
from threading import current_thread
from time import sleep

from _mos_adapter import Adapter, require, require_common
from _mos_counts import DefaultThreads
from _mos_growth import ThreadGrowth
from _mos_queues import View
from _mos_submissions import Submissions, count_maps
from _mos_supervisor import Supervisor, WorkerLostError
from _mos_tasks import NoLock

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from types import ModuleType
    from typing import Any

RECHECK_SECONDS, JOIN_SECONDS, BROKER_SECONDS = 1, 0.05, 0.001
LIBRARY_QUEUES = "multiprocessing.queues", "multiprocess.queues"
INTERNALS = {
    "Pool": """_cache _change_notifier _get_sentinels _initializer _inqueue _maxtasksperchild _outqueue
        _pool _processes _quick_get _quick_put _repopulate_pool _state _worker_handler CLOSE RUN""",
    "Pool._handle_tasks": "(taskqueue put outqueue pool)",
    "Pool._handle_workers": """(cls cache taskqueue ctx Process processes pool inqueue outqueue initializer
        initargs maxtasksperchild wrap_exception)""",
    "Pool._help_stuff_finish": "(inqueue task_handler size)",
    "Pool._join_exited_workers": "(pool)",
    "Pool._maintain_pool": "(ctx Process processes pool)",
    "Pool._map_async": "(self func iterable mapper chunksize)",
    "Pool._repopulate_pool_static": "(ctx Process processes pool)",
    "Pool._terminate_pool": """(cls taskqueue inqueue outqueue pool change_notifier worker_handler
        task_handler result_handler)""",
    "Pool._wait_for_updates": "(sentinels change_notifier timeout)",
    "ApplyResult": "_error_callback _event _success _value",
    "IMapIterator": "_cond _items _job",
    "IMapIterator._set_length": "(self length)",
    "MapResult": "_cache _number_left",
    "ThreadPool": "_setup_queues",
    "_PoolCache": "",
    "wait": "",
    "worker": "(inqueue outqueue initializer initargs maxtasks)",
}


class Workers(list):  # type: ignore[type-arg]
    """The workers of a Pool. Its threads get this list, but not the pool."""

    adapter: ThreadPoolAdapter


class ThreadPoolAdapter:
    """Counts the tasks of a pool that has not started all of its workers."""

    def __init__(self, pool: Any, growth: Any) -> None:
        self.growth, self.submitted, self.finished = growth, 0, 0
        # The size with which the pool was made, and a lock that is held while it starts workers.
        self.size, self.starting = growth.size, RLock()
        self.list, self.notifier = pool._pool, pool._change_notifier
        self.list.adapter, pool._processes = self, growth.size
        put, get, notifier = pool._quick_put, pool._quick_get, self.notifier
        notifier._mos_growth = growth

        def put_and_count(task: object) -> None:
            # A large task blocks here until a worker reads it.
            self.submitted += task is not None
            is_first_to_wait = self.submitted - self.finished == growth.allowed + 1
            if is_first_to_wait and growth.is_limited():
                notifier.put(None)
            put(task)

        def get_and_count() -> object:
            result = get()
            self.finished += 1
            return result

        if growth.is_limited():
            pool._quick_put, pool._quick_get = put_and_count, get_and_count

    def has_vacancy(self) -> bool:
        return False

    def fill(self, size: int, start_one: Callable[[], None]) -> None:
        """A program may enlarge its pool through _processes. It then gets all of its workers at once."""
        growth, is_enlarged = self.growth, size > self.size
        with self.starting:
            if is_enlarged:
                growth.allowed = growth.size
            wanted = size if is_enlarged else min(size, growth.allowed)
            while len(self.list) < wanted or self.has_vacancy():
                start_one()
        if is_enlarged:  # The worker handler must watch the new workers.
            self.notifier.put(None)

    def maintain(self, reap: Callable[[Any], bool], fill: Callable[[], None]) -> None:
        reap(self.list)
        unfinished = self.submitted - self.finished
        self.growth.check(self.finished, unfinished > self.growth.allowed)
        fill()

    def handle_workers(self, handle: Callable[..., None], *args: Any) -> None:
        handle(*args)

    def terminate(self, terminate: Callable[..., None], *args: Any) -> None:
        terminate(*args)
        del self.list.adapter


class PoolAdapter(ThreadPoolAdapter, Adapter):
    def __init__(self, pool: Any) -> None:
        self.tasks, self.results = pool._inqueue, pool._outqueue
        self.has_initializer = pool._initializer is not None
        self.recycles = bool(pool._maxtasksperchild)
        self.supervisor = Supervisor(self, pool._processes)
        get, progress = pool._quick_get, self.supervisor.progress
        notifier, cache = pool._change_notifier, pool._cache
        notifier._mos_submissions = cache.mos_submissions = Submissions(progress, cache)

        # Whether the result handler waits for a message, and that thread during terminate().
        self.is_receiving = False
        self.ending_handler: Any = None

        def get_and_report() -> object:
            self.is_receiving = True
            result = get()
            self.is_receiving = False
            if progress.add(result is not None):
                notifier.put(None)
            return result

        pool._quick_get = get_and_report
        # The worker handler would spin while a result is unread. The notifier gives it all that it needs.
        reader = self.results._reader
        pool._get_sentinels = [it for it in pool._get_sentinels() if it != reader].copy
        super().__init__(pool, self.supervisor.growth)

    def workers(self) -> list[Any]:
        return list(self.list)

    def reads_last_results(self) -> bool:
        handler = self.ending_handler
        return bool(handler and handler.is_alive()) and not self.supervisor.error

    def has_vacancy(self) -> bool:
        """The pool itself restores only the size with which it was made."""
        return bool(self.supervisor.vacancies)

    def maintain(self, reap: Callable[[Any], bool], fill: Callable[[], None]) -> None:
        supervisor, before = self.supervisor, self.workers()
        if reap(self.list):
            exited = [it for it in before if it not in self.list]
            while None in list(map(supervisor.is_replaced, exited)):
                sleep(BROKER_SECONDS)
                supervisor.check_workers()
        if supervisor.error:
            raise supervisor.error
        supervisor.check_growth(self.finished, self.submitted - self.finished)
        supervisor.grow(fill)

    def handle_workers(self, handle: Callable[..., None], *args: Any) -> None:
        supervisor, (cls, cache, pending, *rest) = self.supervisor, args

        def end_workers(sentinel: None) -> None:
            supervisor.complete(lambda: cls._repopulate_pool_static(*rest[:10]))
            pending.put(sentinel)

        try:
            handle(cls, cache, View(pending, put=end_workers), *rest)
        except WorkerLostError:
            fail_jobs(cache, supervisor.fail(0, ""))
        finally:
            supervisor.close()

    def put_unless_terminated(self, module: ModuleType, sentinel: None) -> None:
        """For the task handler. terminate() sends its own sentinel, and may kill a worker that has the lock."""
        results = self.results
        lock = getattr(results, "_wlock", None) or NoLock()
        while not lock.acquire(True, RECHECK_SECONDS):
            if vars(current_thread())["_state"] != module.RUN:
                return
        try:
            if has_known_format(results):
                results._writer.send(sentinel)
                return
        finally:
            lock.release()
        results.put(sentinel)

    def end_partial_result(self) -> None:
        """SIGTERM may have killed a worker in the middle of a result. Otherwise the queue stays open."""
        writer = getattr(self.results, "_writer", None)
        have_exited = all(it.exitcode is not None for it in self.list)
        is_waiting = self.is_receiving and not self.results._reader.poll()
        if writer and have_exited and is_waiting:
            writer.close()

    def terminate(self, terminate: Callable[..., None], *args: Any) -> None:
        supervisor, (task_handler, result_handler) = self.supervisor, args[7:9]
        # A callback may have called this.
        is_elsewhere = result_handler.ident != get_ident()
        self.ending_handler = result_handler if is_elsewhere else None
        supervisor.close()

        def put_unless_lost(sentinel: None) -> None:
            # Another kind of queue may not need its lock for this.
            if has_known_format(self.results):
                await_lock(self.results._wlock, supervisor)
            self.results.put(sentinel)

        def join_unless_lost(thread: Any) -> None:
            """After a loss, the thread may wait for a sentinel, a lock or the rest of a message."""
            type(thread).join(thread, JOIN_SECONDS)
            while thread.is_alive():
                supervisor.check_workers()
                if not task_handler.is_alive():
                    self.end_partial_result()
                type(thread).join(thread, RECHECK_SECONDS)

        def join_and_dismiss(thread: Any) -> None:
            """A remote worker that survives SIGTERM may have been too late for its sentinel."""
            join_unless_lost(thread)
            while self.tasks._reader.poll():
                self.tasks._reader.recv_bytes()
            for _ in self.list:
                self.tasks._writer.send(None)
            self.tasks._rlock.release()

        try:
            if not supervisor.error:
                replace_join(task_handler, join_unless_lost)
                replace_join(result_handler, join_and_dismiss)
                terminate(*args[:3], View(self.results, put=put_unless_lost), *args[4:])
        except WorkerLostError:
            # No result is awaited any more, but a callback must finish.
            while is_elsewhere and result_handler.is_alive() and not self.is_receiving:
                sleep(JOIN_SECONDS)
        finally:
            self.ending_handler = None
            for thread in task_handler, result_handler:
                vars(thread).pop("join", None)
        supervisor.finish()
        if not supervisor.error:  # The queues are freed with the pool.
            del self.list.adapter, self.supervisor

    def join(self, pool: Any, module: ModuleType) -> bool:
        """Returns False if the pool's threads may never end."""
        supervisor = vars(self).get("supervisor")
        if not supervisor:  # Another thread has just terminated the pool.
            return True
        if pool._state == module.CLOSE:
            pool._worker_handler.join()
        with suppress(WorkerLostError):
            while not supervisor.error:
                running = [it.sentinel for it in self.list if it.is_alive()]
                supervisor.check_workers()
                if not running:
                    break
                # A worker's own children may keep its sentinel open.
                module.wait(running, JOIN_SECONDS)
        supervisor.finish()
        # Even if all results have arrived, a worker may have held output.
        if supervisor.error and pool._state == module.CLOSE:
            raise supervisor.error
        return not supervisor.error


def has_known_format(queue: object) -> bool:
    """Returns whether put() only pickles and sends, with the lock held. A subclass of Pool may have any queue."""
    kind = type(queue)
    is_simple = kind.__name__ == "SimpleQueue" and kind.__module__ in LIBRARY_QUEUES
    return is_simple or kind.__module__ == "joblib.pool"


def replace_join(thread: Any, join: Callable[[Any], None]) -> None:
    """Only for the calling thread, since another may be in Pool.join()."""
    caller, original = get_ident(), thread.join

    def join_for_caller(*args: object, **kwargs: object) -> None:
        join(thread) if get_ident() == caller else original(*args, **kwargs)

    thread.join = join_for_caller


def await_lock(lock: Any, supervisor: Supervisor) -> None:
    """Returns once a queue's lock has been free. Raises WorkerLostError if a lost worker may hold it."""
    while not lock.acquire(True, RECHECK_SECONDS):
        supervisor.check_workers()
    lock.release()


def fail_jobs(cache: Any, error: WorkerLostError) -> None:
    """Other threads may be initializing a job or storing a result, and must not undo this."""

    class Items(deque):  # type: ignore[type-arg]
        def popleft(self) -> object:
            return super().popleft() if self else (False, error)

    def constant(value: object) -> property:
        return property(lambda _: value, lambda *_: None)

    outcome = {"_success": constant(False), "_value": constant(error)}
    cache.mos_error, unfinished = error, []
    for job in cache.copy().values():
        if hasattr(job, "_items"):
            with job._cond:
                job._items = Items(job._items)
                job._cond.notify_all()
        elif not job.ready():
            job.__class__ = type(type(job).__name__, (type(job),), outcome)
            unfinished.append(job)
    try:
        for job in unfinished:
            if job._error_callback:
                job._error_callback(error)
    finally:
        for job in unfinished:
            job._event.set()


def create(pool: Any, init: Callable[[], None]) -> None:
    def populate() -> None:
        """The pool has its queues by now, but no thread."""
        del pool._repopulate_pool
        if hasattr(pool._inqueue, "_reader"):
            pool._pool = Workers()
            supervisor = PoolAdapter(pool).supervisor
            try:
                pool._repopulate_pool()
                supervisor.delay(supervisor.growth.size - len(pool._pool))
                pool._repopulate_pool()  # Their arguments may be unable to wait.
            except BaseException:
                supervisor.finish()
                raise
            supervisor.resume()
            return
        if isinstance(pool._processes, DefaultThreads):
            pool._pool = Workers()
            ThreadPoolAdapter(pool, ThreadGrowth(pool._processes, pool._pool))
        pool._repopulate_pool()

    pool._repopulate_pool = populate
    init()


def adapter_of(workers: object) -> Any:
    return getattr(workers, "adapter", None)


def install(module: ModuleType) -> None:
    require_common(module.__name__.split(".")[0])
    require(module, INTERNALS)
    cls = module.Pool
    start_workers, maintain = cls._repopulate_pool_static, cls._maintain_pool
    handle, terminate = cls._handle_workers.__func__, cls._terminate_pool.__func__
    drain, wait = cls._help_stuff_finish, cls._wait_for_updates
    join, map_async, handle_tasks = cls.join, cls._map_async, cls._handle_tasks

    def start_allowed(ctx: Any, kind: Any, size: int, workers: Any, *rest: Any) -> None:
        def start_one() -> None:
            start_workers(ctx, kind, len(workers) + 1, workers, *rest)

        if adapter := adapter_of(workers):
            adapter.fill(size, start_one)
        else:
            start_workers(ctx, kind, size, workers, *rest)

    def maintain_with_adapter(*args: Any) -> None:
        if adapter := adapter_of(args[3]):
            adapter.maintain(cls._join_exited_workers, lambda: start_allowed(*args))
        else:
            maintain(*args)

    def wait_for_growth(sentinels: Any, notifier: Any, timeout: Any = None) -> None:
        growth = vars(notifier).get("_mos_growth")
        timeout = growth.timeout if growth else timeout
        if given := vars(notifier).get("_mos_submissions"):
            workers = growth.allowed if growth else 1
            timeout = given.progress.before_wait(timeout, given.survey, workers)
        wait(sentinels, notifier, timeout)

    def handle_with_adapter(*args: Any) -> None:
        adapter = adapter_of(args[6])
        adapter.handle_workers(handle, *args) if adapter else handle(*args)

    def handle_tasks_with_adapter(*args: Any) -> None:
        adapter, results = adapter_of(args[3]), args[2]
        if isinstance(adapter, PoolAdapter) and results is adapter.results:
            put = functools.partial(adapter.put_unless_terminated, module)
            results = View(results, put=put)
        handle_tasks(*args[:2], results, *args[3:])

    def terminate_with_adapter(*args: Any) -> None:
        adapter = adapter_of(args[4])
        adapter.terminate(terminate, *args) if adapter else terminate(*args)

    def drain_unless_lost(tasks: Any, *args: object) -> None:
        if supervisor := getattr(tasks, "_mos_supervisor", None):
            await_lock(tasks._rlock, supervisor)
        drain(tasks, *args)

    @functools.wraps(join)
    def join_unless_lost(self: Any) -> None:
        adapter = adapter_of(self._pool)
        is_watched = isinstance(adapter, PoolAdapter) and self._state != module.RUN
        if not is_watched or adapter.join(self, module):
            join(self)

    def map_for_full_size(
        self: Any,
        func: object,
        items: Any,
        mapper: object,
        chunksize: int | None = None,
        *args: object,
        **kwargs: object,
    ) -> object:
        """Pool would divide the input by the number of workers that it has started."""
        if chunksize is None and adapter_of(self._pool) and self._state == module.RUN:
            items = items if hasattr(items, "__len__") else list(items)
            chunksize = -(-len(items) // (4 * self._processes))
        return map_async(self, func, items, mapper, chunksize, *args, **kwargs)

    def add_job(cache: Any, key: int, job: object) -> None:
        # In this order, a new job is either refused or seen by the thread that fails the jobs.
        dict.__setitem__(cache, key, job)
        if cache.mos_error:
            raise cache.mos_error
        if given := cache.mos_submissions:
            if type(job) is module.ApplyResult:
                given.singles += 1
                given.wake()
            elif isinstance(job, module.IMapIterator):
                given.on_stream(key)

    count_maps(module)
    module._PoolCache.mos_error, module._PoolCache.__setitem__ = None, add_job
    cls._repopulate_pool_static = staticmethod(start_allowed)
    cls._maintain_pool = staticmethod(maintain_with_adapter)
    cls._wait_for_updates = staticmethod(wait_for_growth)
    cls._help_stuff_finish = staticmethod(drain_unless_lost)
    cls._handle_tasks = staticmethod(handle_tasks_with_adapter)
    cls._handle_workers = classmethod(handle_with_adapter)
    cls._terminate_pool = classmethod(terminate_with_adapter)
    cls.join, cls._map_async = join_unless_lost, map_for_full_size
