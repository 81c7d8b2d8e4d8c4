"""Keeps nested pools from multiplying the job's size, without changing the size of any.

A large pool asks the warden before it starts its workers (src/home/warden/pools/admission.rs). If it is
refused, it starts one for each of home's CPUs, and asks again while tasks wait.
"""

import functools
import os
from errno import EAGAIN

import _mos_counts as counts
import _mos_sizes as sizes
import _mos_warden as warden
from _mos_demand import Demand

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from types import ModuleType
    from typing import Any

# A pool with an explicit size up to this does not ask.
SMALL_POOL = 4
# The admitted pools of this process. They are usually used in turn, so only the largest counts.
admitted: "set[ProcessDemand]" = set()


def claim(size: int, stalled: float = 0) -> bool:
    largest = max([size, *(it.size for it in list(admitted))])
    percent = min(100 * largest // counts.count, 100)
    return warden.ask("mosadmit", min(int(stalled), 1 << 20) << 8 | percent) != EAGAIN


class ProcessDemand(Demand):
    def __init__(self, size: int, wake: "Callable[[], None]") -> None:
        """wake() makes the pool's own thread call grow()."""
        super().__init__(len(counts.home_cpus), size)
        self.wake = wake
        self.needs_template = self.has_initializer = self.is_growing = False
        self.template: Any = None
        # An executor's function that starts its missing workers.
        self.fill: Any = None
        # A short pool within a worker would take longer to spread than to finish.
        may_wait = isinstance(size, sizes.DefaultSize) and sizes.is_in_worker()
        if not may_wait and claim(size):
            admitted.add(self)
            self.allowed = size

    def has_backlog(self) -> bool:
        """Before its first task, a program may wait for all initializers."""
        return super().has_backlog() or self.has_initializer and not self.finished

    def check(self, stalled: float) -> None:
        with self.lock:
            if self.is_closed or self in admitted or not claim(self.size, stalled):
                return
            admitted.add(self)
            self.wake()

    def before_start(self, process: "Any") -> None:
        if self.needs_template:
            from _mos_template import Template

            self.needs_template, self.template = False, Template(process)
        elif self.template and self.is_growing:
            start = self.template.start
            process._Popen = lambda it: start(it, vars(it).get("_mos_channel"))

    def grow(self, fill: "Callable[[], object]") -> None:
        if self.allowed < self.size and self in admitted:
            self.is_growing = True
            try:
                fill()
                self.allowed = self.size
            except (OSError, RuntimeError) as error:
                warden.tell_user(
                    f"a pool of process {os.getpid()} cannot start all of its workers: {error}"
                )
                self.close()
            self.is_growing = False

    def close(self) -> None:
        super().close()
        if self in admitted:
            admitted.remove(self)
            claim(0)
        template, self.template, self.fill = self.template, None, None
        if template:
            template.release()


def is_large(size: int) -> bool:
    return counts.is_cluster_sized(size) and (
        size > SMALL_POOL or isinstance(size, sizes.DefaultSize)
    )


class Workers(list):  # type: ignore[type-arg]
    """The workers of a Pool. Its threads get this list, but not the pool."""

    demand: "Any"


def watch_pool(pool: "Any", has_threads: bool) -> None:
    size, workers = pool._processes, Workers()
    wake = functools.partial(pool._change_notifier.put, None)
    if has_threads and isinstance(size, sizes.DefaultSize):
        from _mos_thread_pools import ThreadDemand

        workers.demand = ThreadDemand(min(size.threads, size), size, workers, wake)
    elif not has_threads and is_large(size):
        workers.demand = pool._inqueue._mos_demand = ProcessDemand(size, wake)
    else:
        return
    pool._pool, pool._processes = workers, int(size)
    demand, put, get = workers.demand, pool._quick_put, pool._quick_get

    def put_and_count(task: object) -> None:
        # A large task blocks here until a worker reads it.
        if task is not None:
            demand.on_submit()
        put(task)

    def get_and_count() -> object:
        result = get()
        demand.on_finish()
        return result

    if demand.allowed < size:
        pool._quick_put, pool._quick_get = put_and_count, get_and_count
        if not has_threads:
            demand.needs_template, demand.has_initializer = (
                True,
                pool._initializer is not None,
            )


def patch_pool(module: "ModuleType") -> None:
    cls = module.Pool
    populate, fill, maintain = (
        cls._repopulate_pool,
        cls._repopulate_pool_static,
        cls._maintain_pool,
    )
    supervise, map_async = cls._handle_workers.__func__, cls._map_async

    def populate_on_demand(self: "Any") -> None:
        if self._state == module.INIT:
            watch_pool(self, isinstance(self, module.ThreadPool))
        populate(self)

    def fill_allowed(
        ctx: object, process: object, size: int, workers: "Any", *rest: object
    ) -> None:
        if (
            isinstance(workers, Workers)
            and workers.demand.allowed < workers.demand.size
        ):
            size = workers.demand.allowed
        fill(ctx, process, size, workers, *rest)

    def maintain_and_grow(*args: "Any") -> None:
        maintain(*args)
        demand = getattr(args[3], "demand", None)
        if isinstance(demand, ProcessDemand):
            demand.grow(lambda: fill(*args))
        elif demand:
            fill_allowed(*args)

    def supervise_and_close(*args: "Any") -> None:
        demand = next((it.demand for it in args if isinstance(it, Workers)), None)
        try:
            if demand:
                with demand.lock:
                    demand.update()
            supervise(*args)
        finally:
            if demand:
                demand.close()

    def map_for_full_size(
        self: "Any",
        func: object,
        iterable: "Any",
        mapper: object,
        chunksize: "int | None" = None,
        *args: object,
        **kwargs: object,
    ) -> object:
        """Pool would divide the input by the number of workers that it has started."""
        if chunksize is None and isinstance(self._pool, Workers):
            iterable = iterable if hasattr(iterable, "__len__") else list(iterable)
            chunksize = -(-len(iterable) // (4 * self._processes))
        return map_async(self, func, iterable, mapper, chunksize, *args, **kwargs)

    cls._repopulate_pool, cls._map_async = populate_on_demand, map_for_full_size
    cls._repopulate_pool_static = staticmethod(fill_allowed)
    cls._maintain_pool = staticmethod(maintain_and_grow)
    cls._handle_workers = classmethod(supervise_and_close)


def resized(cls: type, executor: "Any", size: int) -> "Any":
    """A copy with the same workers and queues, which it keeps after the executor's shutdown."""
    other: Any = object.__new__(cls)
    vars(other).update(vars(executor), _max_workers=size)
    return other


def watch_executor(
    cls: type, executor: "Any", adjust: "Callable[[Any], None]"
) -> "ProcessDemand | None":
    from contextlib import nullcontext

    size, state = executor._max_workers, vars(executor._call_queue)
    demand: ProcessDemand | None = state.get("_mos_demand")
    if demand and demand.size == size:
        return demand
    if demand:  # loky has resized it.
        state.pop("_mos_demand").close()
    if not is_large(size):
        return None
    wakeup = next(
        it for name, it in vars(executor).items() if name.endswith("thread_wakeup")
    )
    demand = state["_mos_demand"] = ProcessDemand(size, wakeup.wakeup)
    full = resized(cls, executor, size)

    def fill() -> None:
        with getattr(full, "_processes_management_lock", nullcontext()):
            while len(full._processes) < size:
                adjust(full)

    if demand.allowed < size:
        context = getattr(executor, "_mp_context", None) or executor._context
        # With the other methods, executors start workers late by themselves.
        demand.fill, demand.needs_template = fill, context.get_start_method() == "fork"
        demand.has_initializer = executor._initializer is not None
    return demand


def patch_executor(module: "ModuleType") -> None:
    cls, queue = module.ProcessPoolExecutor, module._SafeQueue
    submit, adjust, close = cls.submit, cls._adjust_process_count, queue.close

    def on_demand(start: "Callable[..., None]") -> "Callable[..., None]":
        def start_allowed(self: "Any", *args: object, **kwargs: object) -> None:
            demand = self._call_queue and watch_executor(cls, self, adjust)
            if demand and demand.allowed < demand.size:
                self = resized(cls, self, demand.allowed)
            start(self, *args, **kwargs)

        return start_allowed

    @functools.wraps(submit)
    def submit_and_count(*args: "Any", **kwargs: object) -> object:
        future = submit(*args, **kwargs)
        demand = getattr(args[0]._call_queue, "_mos_demand", None)
        if demand and demand.allowed < demand.size:
            demand.on_submit()
            future.add_done_callback(demand.on_finish)
        return future

    def close_with_demand(self: "Any") -> None:
        if "_mos_demand" in vars(self):
            self._mos_demand.close()
        close(self)

    # The executor's thread calls this whenever it wakes. Python 3.8 has no class for that thread.
    owner = getattr(module, "_ExecutorManagerThread", module)
    name = "_add_call_item_to_queue" if owner is module else "add_call_item_to_queue"
    add = getattr(owner, name)

    def add_and_grow(*args: "Any") -> None:
        add(*args)
        demand = vars(getattr(args[0], "call_queue", args[-1])).get("_mos_demand")
        if demand:
            demand.grow(demand.fill)

    setattr(owner, name, add_and_grow)
    cls.submit, queue.close = submit_and_count, close_with_demand
    for method in {"_adjust_process_count", "_launch_processes"} & vars(cls).keys():
        setattr(cls, method, on_demand(getattr(cls, method)))


os.register_at_fork(after_in_child=admitted.clear)
