"""The adapters for ProcessPoolExecutor, and for loky's, which joblib uses.

An executor's manager thread waits for results and for the exits of workers, and takes any exit for the
end of the pool. The adapter runs within that wait, and hides the exit of a worker that it replaces.
"""

from __future__ import annotations

import functools
import os
import select
import sys
from contextlib import nullcontext, suppress
from itertools import compress
from threading import RLock, current_thread
from time import monotonic

import _mos_growth as growth
from _mos_adapter import (
    Adapter,
    has_green_threads,
    import_module,
    require,
    require_common,
)
from _mos_counts import DefaultSize
from _mos_losses import Loss
from _mos_queues import View
from _mos_supervisor import EXIT_SECONDS, Supervisor, WorkerLostError, kill_all

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from types import ModuleType
    from typing import Any

RECHECK_SECONDS, BROKER_SECONDS = 1, 0.001
HEADER_BYTES = 4
FIELDS = """_adjust_process_count _call_queue _initializer _max_workers _pending_work_items _processes
    _result_queue"""


class Cancelled:
    """Counts the cancelled futures that an executor has yet to drop, in a hundredth of the time."""

    def __init__(self) -> None:
        self.count, self.given, self.recount_at = 0, 0, 0.0

    def among(self, pending: dict[int, Any], given: int) -> int:
        """`given` is the number of finished and pending tasks, which falls as futures are dropped."""
        dropped, self.given = max(self.given - given, 0), given
        self.count = max(self.count - dropped, 0)
        if (begun := monotonic()) >= self.recount_at:
            self.count = sum(it.future.cancelled() for it in list(pending.values()))
            self.recount_at = begun + 100 * (monotonic() - begun)
        return self.count


class ExecutorAdapter(Adapter):
    recycles = False

    def __init__(self, executor: Any, cls: type, adjust: Callable[[Any], None]) -> None:
        executor._mos_loss = self.loss = Loss()
        # The executor forgets its workers and queues when it is shut down.
        self.state, self.cls, self.adjust = dict(vars(executor)), cls, adjust
        self.tasks, self.results = executor._call_queue, executor._result_queue
        self.processes, self.pending = executor._processes, executor._pending_work_items
        self.cancelled = Cancelled()
        self.has_initializer = executor._initializer is not None
        self.recycles |= bool(self.state.get("_max_tasks_per_child"))
        # loky forgets its workers as it joins them.
        self.last_workers: list[Any] = []
        # Held while it starts workers.
        self.starting = RLock()
        self.supervisor, self.finished = Supervisor(self, take_size(executor)), 0
        self.size = executor._max_workers
        # Whether tasks have failed because a worker has crashed by itself.
        self.has_crashed = False
        self.is_python_38 = "_queue_management_thread" in self.state
        if self.has_initializer and self.is_python_38:
            # In Python 3.8, complete() could not be called.
            self.supervisor.growth.allowed = self.size
        self.exit_check = None
        if self.is_python_38:
            # After shutdown(wait=False), the manager may end before the workers, and is not awaited.
            # multiprocessing calls this at the exit, once it has joined them.
            self.exit_check = sys.modules["multiprocessing.util"].Finalize(
                None, self.record_loss, [self.supervisor], exitpriority=-1
            )
        reader, close = self.results._reader, self.tasks.close
        reader._mos_adapter, self.await_result = self, poller(reader)
        reader._recv = functools.partial(reader._recv, read=self.read)

        def close_with_supervisor() -> None:
            """The queue's thread ends only once no process can read it."""
            self.supervisor.close()
            close()

        self.tasks.close = close_with_supervisor

    def starts_at_once(self, method: str) -> bool:
        return method == "fork"

    def starts_all(self, method: str) -> bool:
        return method == "fork" or self.is_python_38

    def demand(self) -> int:
        """Returns how many workers the library would have started by now."""
        supervisor = self.supervisor
        if self.starts_all(supervisor.method):
            return int(supervisor.growth.size)
        earlier = len(self.processes) + len(supervisor.delayed)
        return int(min(max(earlier, len(self.pending)), supervisor.growth.size))

    def workers(self) -> list[Any]:
        return list(self.processes.values())

    def on_task_taken(self) -> None:
        self.tasks._sem.release()

    def lock(self) -> Any:
        """What the executor holds while it changes its set of workers."""
        return nullcontext()

    def sized(self, size: int) -> Any:
        """An executor with the same workers and queues. The program may read the real one's size."""
        other: Any = object.__new__(self.cls)
        vars(other).update(self.state, _max_workers=size)
        return other

    def start_allowed(self, executor: Any, start: Callable[[Any], None]) -> None:
        supervisor = self.supervisor
        with self.starting:
            size, launches = take_size(executor), supervisor.launches
            if self.size != size:  # loky has resized it.
                self.size = executor._max_workers
                supervisor.growth.close()
                supervisor.growth = growth.of_processes(size)
            supervisor.forget_exited(len(self.processes))
            try:
                allowed = self.start_by_library(executor, start)
                if self.starts_all(supervisor.method):
                    supervisor.delay(self.demand() - max(allowed, len(self.processes)))
                else:
                    self.cover_demand(is_limited=allowed < self.size)
            finally:
                supervisor.resume()
        if supervisor.launches != launches:
            wake_manager(executor)

    def start_by_library(self, executor: Any, start: Callable[[Any], None]) -> int:
        """Returns how many workers were allowed. The first worker may raise that number."""
        supervisor, allowed = self.supervisor, -1
        while allowed != supervisor.growth.allowed:
            allowed = supervisor.growth.allowed
            if allowed < self.size:
                start(self.sized(allowed))
            elif self.starts_all(supervisor.method) or not supervisor.delayed:
                # Otherwise the manager is about to start the delayed workers.
                start(executor)
        return allowed

    def cover_demand(self, is_limited: bool) -> None:
        """For an executor that starts workers for tasks: each that is missing is started or delayed."""
        if is_limited:
            # The library may count a worker that has exited as idle, and leave none.
            self.fill_allowed()
        if is_limited or self.supervisor.delayed:
            self.supervisor.delay(self.demand() - len(self.processes))

    def fill(self, size: int) -> None:
        """Call with lock()."""
        with self.starting:
            while len(self.processes) < size:
                self.adjust(self.sized(size))

    def fill_allowed(self) -> None:
        with self.lock(), self.starting:
            self.fill(min(self.supervisor.growth.allowed, self.demand()))

    def fail(self) -> None:
        """Before Python 3.11.5, the queue's thread would wait for ever to write a large task."""
        self.loss.watch([it.future for it in list(self.pending.values())])
        self.tasks._reader.close()

    def read(self, fd: int, size: int) -> bytes:
        """A worker may be lost in the middle of a message."""
        while size > HEADER_BYTES and not self.await_result():
            try:
                self.supervisor.check_workers()
            except WorkerLostError:
                self.fail()
                raise
        return os.read(fd, size)

    def wait(self, wait: Callable[..., list[Any]], objects: list[Any]) -> list[Any]:
        """The manager takes a ready wakeup pipe for no event, and an empty list for a broken pool."""
        supervisor, (results, wakeup) = self.supervisor, objects[:2]
        # The manager gets a new dict when it cancels tasks.
        self.pending = getattr(current_thread(), "pending_work_items", self.pending)
        allowed = supervisor.growth.allowed
        supervisor.check_growth(self.finished, len(self.pending))
        if allowed < supervisor.growth.allowed:
            supervisor.grow(self.fill_allowed)
            return [wakeup]
        timeout = supervisor.progress.before_wait(
            supervisor.growth.timeout, self.survey, allowed
        )
        ready = wait(objects, timeout)
        if int in map(type, ready):
            exited = [it for it in self.workers() if it.sentinel in ready]
            verdicts = list(map(supervisor.is_replaced, exited))
            if False in verdicts:
                ready = wait(objects, 0)
                self.has_crashed = bool(self.pending) and results not in ready
                return ready
            for process in compress(exited, verdicts):
                self.replace(process)
            ready = wait([results], BROKER_SECONDS)
        self.finished += results in ready
        supervisor.progress.add(results in ready)
        if supervisor.error:
            raise supervisor.error
        return [results if results in ready else wakeup]

    def survey(self) -> tuple[int, int]:
        given = self.supervisor.progress.count + len(self.pending)
        return given - self.cancelled.among(self.pending, given), given

    def replace(self, process: Any) -> None:
        with self.lock():
            size = len(self.processes)
            self.processes.pop(process.pid).join()
            self.fill(size)

    def complete(self) -> None:
        supervisor, workers = self.supervisor, self.workers()
        self.last_workers = workers
        is_intact = workers and all(it.exitcode is None for it in workers)
        is_short = supervisor.growth.is_limited() and self.starts_all(supervisor.method)
        if is_intact and is_short:
            with suppress(WorkerLostError):  # finish() reports it.
                supervisor.complete(self.fill_allowed)
            late = [it for it in self.workers() if it not in workers]
            for it in late:
                it.join = functools.partial(self.join_late, it, workers, late)

    def join_late(
        self,
        process: Any,
        earlier: list[Any],
        late: list[Any],
        timeout: float | None = None,
    ) -> None:
        """The program may have killed all the workers that it knew, and one with the queue's lock."""
        for it in late:
            vars(it).pop("join", None)
        for it in earlier:
            it.join(timeout)
        if any(it.exitcode for it in earlier):
            if self.tasks._rlock.acquire(True, EXIT_SECONDS):
                self.tasks._rlock.release()
            else:
                kill_all(late)
        process.join(timeout)

    def record_loss(self, supervisor: Supervisor) -> None:
        with suppress(WorkerLostError):
            supervisor.check_workers()
            for it in self.last_workers:
                if it.exitcode is not None:
                    supervisor.is_replaced(it)
        self.last_workers = []
        supervisor.finish()
        with self.starting:
            if supervisor.error and not (self.has_crashed or self.loss.error):
                self.loss.record(supervisor.error)

    def finish(self) -> None:
        reader = self.results._reader
        have_exited = all(it.exitcode is not None for it in self.workers())
        self.record_loss(self.supervisor)
        if self.supervisor.error:
            # It would keep the executor's thread alive, which Python 3.8 then tries to wake.
            self.supervisor.error.__traceback__ = None
        if self.exit_check and have_exited:
            self.exit_check.cancel()
        del reader._mos_adapter, reader._recv, self.tasks.close, self.supervisor


class LokyAdapter(ExecutorAdapter):
    recycles = has_transient_workers = True

    def starts_at_once(self, method: str) -> bool:
        return False

    def starts_all(self, method: str) -> bool:
        return True

    def lock(self) -> Any:
        return self.state["_processes_management_lock"]


class CountedWorkers(View):  # type: ignore[misc]
    """An executor's workers, each of which counts as alive until the manager has removed it."""

    def __len__(self) -> int:
        return len(self.original)

    def values(self) -> list[View]:
        return [View(it, is_alive=lambda: True) for it in list(self.original.values())]


class ResizedExecutor(View):  # type: ignore[misc]
    """What loky's _resize() gets for an executor.

    It would wait forever for a lost worker to be alive, and would not dismiss that worker's replacement.
    """

    def __init__(self, executor: Any) -> None:
        super().__init__(executor, _processes=CountedWorkers(executor._processes))

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self.original, name, value)

    def _adjust_process_count(self) -> None:
        """If the executor has broken meanwhile, its next submit() raises the usual error."""
        try:
            if not self._flags.broken:
                self.original._adjust_process_count()
        except WorkerLostError:
            pass
        except (OSError, ValueError):  # Its queues are closed.
            if not self._flags.broken:
                raise


def poller(reader: Any) -> Callable[[], object]:
    """Connection.poll() makes a selector for each call, which costs more than reading a small result."""
    if has_green_threads():
        return functools.partial(reader.poll, RECHECK_SECONDS)
    readable = select.poll()
    readable.register(reader, select.POLLIN)
    return functools.partial(readable.poll, RECHECK_SECONDS * 1000)


def adapter_of(reader: object) -> Any:
    return getattr(reader, "_mos_adapter", None)


def wake_manager(executor: Any) -> None:
    """submit() wakes it before it starts workers, so it might not watch those."""
    manager = vars(executor).get("_executor_manager_thread")
    if manager and manager is not current_thread():
        with suppress(OSError, TypeError):  # It is closing that pipe.
            manager.thread_wakeup.wakeup()


def take_size(executor: Any) -> int:
    """Leaves a plain int in the executor, since the program may store it or size another pool by it."""
    size: int = executor._max_workers
    if isinstance(size, DefaultSize):
        executor._mos_default_size, executor._max_workers = size, int(size)
    return (
        DefaultSize(size) if size == vars(executor).get("_mos_default_size") else size
    )


def create(executor: Any, init: Callable[[], None]) -> None:
    """It gets its adapter with its first worker."""
    init()
    take_size(executor)


def check_internals(module: ModuleType, kind: type[ExecutorAdapter]) -> None:
    require_common("multiprocessing")
    lock = " _processes_management_lock" if kind is LokyAdapter else ""
    needed = {
        "ProcessPoolExecutor": FIELDS + lock,
        "_process_worker": "(call_queue result_queue initializer initargs)",
    }
    if hasattr(module, "_queue_management_worker"):  # Python 3.8
        needed["_queue_management_worker"] = "call_queue result_queue wait"
    else:
        manager = "_ExecutorManagerThread"
        needed[manager] = "join_executor_internals result_queue"
        needed[manager + ".wait_result_broken_or_wakeup"] = "wait wakeup_reader"
    require(module, needed)


def patch_manager(module: Any) -> None:
    def finishing(run: Any, results_of: Callable[..., Any]) -> Callable[..., None]:
        def run_and_finish(*args: Any) -> None:
            adapter = adapter_of(results_of(*args)._reader)
            try:
                run(*args)
            finally:
                if adapter:
                    adapter.finish()

        return run_and_finish

    if hasattr(module, "_queue_management_worker"):
        run = module._queue_management_worker
        module._queue_management_worker = finishing(run, lambda *args: args[5])
        return
    cls = module._ExecutorManagerThread
    join = cls.join_executor_internals

    def complete_and_join(self: Any) -> None:
        if adapter := adapter_of(self.result_queue._reader):
            adapter.complete()
        join(self)

    cls.run = finishing(cls.run, lambda it: it.result_queue)
    cls.join_executor_internals = complete_and_join


def patch_resize(module: ModuleType) -> None:
    name = module.__name__.replace("process_executor", "reusable_executor")
    cls = import_module(name)._ReusablePoolExecutor
    resize = cls._resize

    @functools.wraps(resize)
    def resize_despite_losses(self: Any, *args: object, **kwargs: object) -> None:
        resize(ResizedExecutor(self), *args, **kwargs)

    cls._resize = resize_despite_losses


def report_losses(module: Any, kind: type[ExecutorAdapter]) -> None:
    """A worker that is lost after its last result may have held output, and no future says so."""
    cls = module.ProcessPoolExecutor
    submit, shutdown = cls.submit, cls.shutdown

    @functools.wraps(submit)
    def submit_and_report(self: Any, /, *args: object, **kwargs: object) -> object:
        try:
            return submit(self, *args, **kwargs)
        except module.BrokenProcessPool:
            vars(self).get("_mos_loss", Loss()).on_raised()
            raise

    @functools.wraps(shutdown)
    def shutdown_and_report(self: Any, *args: object, **kwargs: object) -> None:
        shutdown(self, *args, **kwargs)
        loss = vars(self).get("_mos_loss")
        if loss and loss.error and not (loss.is_known or loss.has_futures):
            loss.on_raised()
            raise loss.watch_uncaught(module.BrokenProcessPool(*loss.error.args))

    cls.submit = submit_and_report
    # joblib shuts a broken executor down in order to start another. Its loss is reported at the exit.
    if kind is not LokyAdapter:
        cls.shutdown = shutdown_and_report


def install(module: Any) -> None:
    kind = LokyAdapter if "loky" in module.__name__ else ExecutorAdapter
    check_internals(module, kind)
    if kind is LokyAdapter:
        patch_resize(module)
    cls = module.ProcessPoolExecutor
    adjust = cls._adjust_process_count
    wait = module.wait if kind is LokyAdapter else module.mp.connection.wait

    def wait_with_adapter(objects: list[Any], *args: object) -> Any:
        adapter = adapter_of(objects[0])
        try:
            return adapter.wait(wait, objects) if adapter else wait(objects, *args)
        except WorkerLostError:
            adapter.fail()
            return []

    def with_adapter(start: Callable[[Any], None]) -> Callable[[Any], None]:
        def start_allowed(self: Any) -> None:
            if self._call_queue is None:  # It has been shut down.
                start(self)
                return
            adapter = adapter_of(self._result_queue._reader) or kind(self, cls, adjust)
            adapter.start_allowed(self, start)

        return start_allowed

    patch_manager(module)
    report_losses(module, kind)
    for name in {"_adjust_process_count", "_launch_processes"} & vars(cls).keys():
        setattr(cls, name, with_adapter(getattr(cls, name)))
    if kind is LokyAdapter:
        module.wait = wait_with_adapter
    else:
        connection = View(module.mp.connection, wait=wait_with_adapter)
        module.mp = View(module.mp, connection=connection)
