"""Announces the workers of pools to the warden, and gives each new pool to its adapter."""

import _thread
import functools
import os
import sys
from time import monotonic

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from types import ModuleType
    from typing import Any

hook = sys.modules["_mos_hook"]
WORKERS = ".pool.worker", ".process._process_worker", "_executor._process_worker"
# Pools that follow each other within this many seconds are left to measurement.
MIN_POOL_INTERVAL = 0.5
# For the end of a module's name: its pool, and the adapter's module.
POOLS = {
    "futures.process": ("ProcessPoolExecutor", "_mos_executor"),
    "futures.thread": ("ThreadPoolExecutor", "_mos_thread_pools"),
    "loky.process_executor": ("ProcessPoolExecutor", "_mos_executor"),
    "multiprocess.pool": ("Pool", "_mos_pool"),
    "multiprocessing.pool": ("Pool", "_mos_pool"),
}
HAS_ADAPTERS = sys.hexversion >= 0x03080000
# starting.data is added to the preparation data of the process that this thread starts.
starting = _thread._local()
last_pool = float("-inf")


def task_queue(process: "Any") -> "Any":
    """Returns None unless the process is a worker of a pool, and has not been started."""
    target, args = getattr(process, "_target", None), getattr(process, "_args", ())
    if type(target) is not type(task_queue) or not args:
        return None
    is_worker = f"{target.__module__}.{target.__name__}".endswith(WORKERS)
    return args[0] if is_worker and hasattr(args[0], "_reader") else None


def role_of(process: "Any", queue: "Any") -> "Any":
    global last_pool
    if not queue:
        name = getattr(getattr(process, "_target", None), "__name__", None)
        return hook.HELPER if name == "_run_server" else None
    if not hasattr(queue, "_mos_is_lasting"):
        max_tasks = "loky" not in process._target.__module__ and any(process._args[4:5])
        is_alone = monotonic() - last_pool > MIN_POOL_INTERVAL
        queue._mos_is_lasting, last_pool = is_alone and not max_tasks, monotonic()
    return hook.SPAWNED if queue._mos_is_lasting else None


def pass_pool_size(process: "Any", supervisor: "Any") -> None:
    """A worker needs it before its first import, since libraries read their thread counts as they load."""
    threads = sys.modules.get("_mos_threads")
    if threads and threads.server_cpus:
        count = threads.workers_with(supervisor.growth.size if supervisor else 0)
        process._mos_workers = starting.data["mos_workers"] = count
        if isinstance(vars(process).get("env"), dict):  # loky
            process.env = {**process.env, threads.POOL_WORKERS: str(count)}


def enter_pool(count: "int | None") -> None:
    threads = sys.modules.get("_mos_threads")
    if threads and count is not None:
        threads.enter_pool(count)


def end_with_executor(tasks: "Any", results: "Any", parent_sentinel: "Any") -> None:
    """Call in an executor's worker, which would wait forever if the executor's process were lost.

    Like a worker of Pool, it closes its copies of that process's pipe ends. Without that process, it
    finishes the queued tasks, and then exits as after a shutdown.
    """
    get, put = tasks.get, results.put

    def close_and_get(*args: object, **kwargs: object) -> object:
        """By now, the initializer has run, and the host knows that closing these ends is no effect."""
        signal, ends = hook.standard("_signal"), [tasks._writer]
        # Otherwise a result would kill the worker before the queued tasks.
        if signal.getsignal(signal.SIGPIPE) == signal.SIG_IGN:
            ends.append(results._reader)
        for end in ends:
            try:
                end.close()
            except OSError:  # The initializer has closed its fd.
                pass
        tasks.get = get_or_end
        return get_or_end(*args, **kwargs)

    def get_or_end(*args: object, **kwargs: object) -> object:
        try:
            return get(*args, **kwargs)
        except (EOFError, OSError):
            if not has_no_peer(tasks._reader):
                raise
        # A process that has only closed the queue may still have tasks, and must not seem to have finished them.
        has_no_peer(parent_sentinel, timeout_ms=None)
        return None

    def put_or_discard(item: object) -> None:
        try:
            put(item)
        except BrokenPipeError:
            if not has_no_peer(results._writer):
                raise

    tasks.get, results.put = close_and_get, put_or_discard


def has_no_peer(pipe_end: "Any", timeout_ms: "int | None" = 0) -> bool:
    poll = hook.standard("select").poll()
    poll.register(pipe_end, 0)
    return bool(poll.poll(timeout_ms))


def is_executor_worker(process: "Any") -> bool:
    """False also if its host is not told of the pipe ends, because closing them would then need recovery points."""
    target = getattr(process, "_target", None)
    is_declared = bool(task_queue(process)) and hasattr(target, "_mos_declares_ends")
    return is_declared and target.__module__ == "concurrent.futures.process"


def patch_process(cls: "Any") -> None:
    start, bootstrap = cls.start, cls._bootstrap

    def start_and_announce(self: "Any") -> object:
        queue = task_queue(self)
        role = role_of(self, queue)
        starting.data = {"mos_role": role}
        if role:
            self._mos_role = role
            hook.announce(hook.PARENT)
        supervisor = getattr(queue, "_mos_supervisor", None)
        if queue:
            pass_pool_size(self, supervisor)
        return supervisor.start(self, start) if supervisor else start(self)

    @functools.wraps(bootstrap)
    def bootstrap_where_placed(self: "Any", *args: object, **kwargs: object) -> object:
        if "_mos_environment" in vars(self):
            own = getattr(self, "env", None) or ()
            self._mos_environment.restore(own)
        if hook.job_count and task_queue(self):
            os.environ["MOS_IN_WORKER"] = "1"
        if "_mos_template" in vars(self):
            hook.load("_mos_template").fork_from(self, kwargs.get("parent_sentinel"))
        role = vars(self).get("_mos_role")
        # The warden ignores a worker's second announcement.
        hook.announce(hook.FORKED if role == hook.SPAWNED else role or hook.CHILD)
        enter_pool(vars(self).get("_mos_workers"))
        # Python 3.7 passes none.
        sentinel = args[0] if args else kwargs.get("parent_sentinel")
        if sentinel is not None and is_executor_worker(self):
            end_with_executor(self._args[0], self._args[1], sentinel)
        try:
            if vars(self).get("_mos_channel"):
                self._target = __import__("_mos_tasks").runner(self)
            status = bootstrap(self, *args, **kwargs)
            # A forked process runs no exit handlers of C.
            losses = sys.modules.get("_mos_losses")
            return status or (losses.report() if losses else status)
        finally:
            if role:
                hook.announce(hook.FINISHED)

    cls.start, cls._bootstrap = start_and_announce, bootstrap_where_placed


def patch_spawn(module: "Any") -> None:
    """A spawned worker imports the main module before it knows its pool."""
    get_data, prepare = module.get_preparation_data, module.prepare

    def announce_and_prepare(data: "dict[str, Any]") -> None:
        hook.announce(data.get("mos_role") or hook.CHILD)
        if "mos_environment" in data:
            data["mos_environment"].restore()
            path = [it or data.get("orig_dir", it) for it in sys.path]
            data.update(dir=".", sys_argv=sys.argv, sys_path=path)
        enter_pool(data.get("mos_workers"))
        effects = __import__("_mos_effects") if data.get("mos_is_watched") else None
        if effects:
            effects.watch_start(effects.retries_all)
        prepare(data)
        if effects:  # Next, it opens the pool's queues.
            effects.pause()

    def get_more_data(*args: object, **kwargs: object) -> "dict[str, object]":
        return dict(get_data(*args, **kwargs), **getattr(starting, "data", {}))

    module.get_preparation_data, module.prepare = get_more_data, announce_and_prepare


def patch_pool(module: "ModuleType", name: str, adapter: str) -> None:
    """The adapter is installed with the first pool: most workers import this module, but make none."""
    cls, lock = getattr(module, name), _thread.RLock()
    init = cls.__init__
    installed: list[Any] = []

    def install() -> "Any":
        loaded = hook.load(adapter) if HAS_ADAPTERS else None
        error = loaded and hook.attempt(module, loaded.install)
        if error:
            hook.warn(
                module.__name__,
                f"mos does not support this version of {module.__name__}: {error}; "
                "its pools start all workers at once, and do not handle lost ones",
            )
        return None if error else loaded

    @functools.wraps(init)
    def init_with_adapter(self: object, *args: object, **kwargs: object) -> None:
        if "ThreadPool" not in str(type(self).__mro__):
            hook.announce(hook.PARENT)
        if not installed:
            with lock:
                installed[:] = installed or [install()]
        with_arguments = functools.partial(init, self, *args, **kwargs)
        installed[0].create(self, with_arguments) if installed[0] else with_arguments()

    cls.__init__ = init_with_adapter


def announcing(function: "Callable[..., object]") -> "Callable[..., object]":
    """It may start a resource tracker, which must not be placed before it can say what it is."""

    def announce_and_call(*args: object, **kwargs: object) -> object:
        hook.announce(hook.PARENT)
        return function(*args, **kwargs)

    return announce_and_call


def patch(module: "Any") -> None:
    name = ".".join(module.__name__.split(".")[-2:])
    if name in POOLS:
        if hook.job_count or name != "futures.thread":
            patch_pool(module, *POOLS[name])
    elif name == "joblib.executor":
        module.get_memmapping_executor = announcing(module.get_memmapping_executor)
    elif name.endswith(".spawn"):
        patch_spawn(module)
    else:
        patch_process(module.BaseProcess)
