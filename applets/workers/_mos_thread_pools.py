"""Keeps default thread pools at their native size, unless their tasks wait for tasks that have no thread.

A program may expect a thread for each CPU that it has counted. Starting them all would multiply the
memory of tasks that compute.
"""

import _thread
import functools
import sys
import weakref
from time import monotonic, process_time

import _mos_counts as counts
from _mos_demand import Demand

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator
    from types import ModuleType
    from typing import Any

# The seconds without a finished task after which a pool grows: if all of its threads wait for a
# threading.Condition, if the process is idle, and if it is busy.
WAITING_SECONDS, IDLE_SECONDS, BUSY_SECONDS = 0.05, 2, 10
IDLE_SHARE = 0.25
# The pool's size may be all that limits the program's connections or child processes.
IO_MODULES, IO_SECONDS = ("selectors", "socket", "ssl", "subprocess"), 30
# Threads that spin need little memory. A busy pool stops growing once it has added this much.
MAX_BUSY_GROWTH_KB = 64 << 10


def native_cpus() -> int:
    """What the standard library would count for a default pool."""
    if sys.version_info >= (3, 13):
        return len(counts.real_mask(0))
    return counts.real_count() or 1


def peak_kb() -> int:
    import resource

    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss


class ThreadDemand(Demand):
    interval = 0.1

    def __init__(
        self,
        allowed: int,
        size: int,
        threads: "Collection[Any]",
        grow: "Callable[[], None]",
    ) -> None:
        """grow() has the pool start the threads that are allowed by then."""
        super().__init__(allowed, size)
        self.threads, self.grow = threads, grow
        self.sample = 0.0, 0.0
        self.busy_step, self.max_kb = 1, 0

    def functions(self) -> "set[tuple[str, str]]":
        """The module and the function that each thread is in."""
        idents = {it.ident for it in list(self.threads)}
        return {
            (str(it.f_globals.get("__name__")), it.f_code.co_name)
            for ident, it in sys._current_frames().items()
            if ident in idents
        }

    def is_idle(self, stalled: float) -> bool:
        now = monotonic()
        if self.sample[0] < now - min(stalled, 2 * IDLE_SECONDS):
            self.sample = now, process_time()
        elapsed, used = now - self.sample[0], process_time() - self.sample[1]
        return elapsed >= IDLE_SECONDS and used < IDLE_SHARE * elapsed

    def check(self, stalled: float) -> None:
        if stalled < WAITING_SECONDS:
            return
        functions = self.functions()
        if any(module in IO_MODULES for module, _ in functions):
            if stalled < IO_SECONDS:
                return
            step = 1
        elif functions == {("threading", "wait")} or self.is_idle(stalled):
            step = 3 * self.allowed
        elif stalled >= BUSY_SECONDS:
            self.max_kb = self.max_kb or peak_kb() + MAX_BUSY_GROWTH_KB
            if peak_kb() > self.max_kb:
                return
            step, self.busy_step = self.busy_step, 2 * self.busy_step
        else:
            return
        self.allowed = min(self.allowed + step, self.size)
        self.grow()


class Threads(set):  # type: ignore[type-arg]
    """An executor's threads. shutdown() iterates over them to join them, and must also find new ones."""

    def __init__(self, *args: "Any") -> None:
        super().__init__(*args)
        self.lock = _thread.RLock()

    def __iter__(self) -> "Iterator[object]":
        seen: set[object] = set()
        while True:
            with self.lock:
                new = self - seen
            if not new:
                return
            seen |= new
            yield from new


def grow_executor(executor: "Any") -> None:
    if executor is None:
        return
    demand, threads = executor._mos_demand, executor._threads
    executor._max_workers = max(executor._max_workers, demand.allowed)
    try:
        with threads.lock:
            while len(threads) < min(
                demand.allowed, demand.submitted - demand.finished
            ):
                executor._adjust_thread_count()
    except RuntimeError:  # No more threads can be started now.
        demand.allowed = len(threads)


def patch(module: "ModuleType") -> None:
    cls = module.ThreadPoolExecutor
    init, submit = cls.__init__, cls.submit

    @functools.wraps(init)
    def init_for_node(
        self: "Any", max_workers: "int | None" = None, *args: object, **kwargs: object
    ) -> None:
        cpus = native_cpus()
        native = min(32, cpus + 4) if sys.hexversion >= 0x03080000 else 5 * cpus
        init(self, native if max_workers is None else max_workers, *args, **kwargs)
        if max_workers is None and counts.count > cpus:
            # As many threads for each counted CPU as natively.
            size = max(native * counts.count // cpus, counts.count + 4)
            self._threads, reference = Threads(), weakref.ref(self)
            self._mos_demand = ThreadDemand(
                native, size, self._threads, lambda: grow_executor(reference())
            )

    @functools.wraps(submit)
    def submit_and_count(*args: "Any", **kwargs: object) -> object:
        future, demand = submit(*args, **kwargs), vars(args[0]).get("_mos_demand")
        if demand:
            # The executor must outlive its tasks, but not their futures.
            executor = [args[0]]
            demand.on_submit()
            future.add_done_callback(lambda _: demand.on_finish(executor.pop()))
        return future

    cls.__init__, cls.submit = init_for_node, submit_and_count
