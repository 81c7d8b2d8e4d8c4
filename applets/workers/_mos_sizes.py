"""Gives process pools the job's size by default, and keeps nested pools from multiplying it."""

import os

import _mos_counts as counts

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from types import ModuleType
    from typing import Any

    Arguments = dict[str, Any]

DIRECTORY = os.path.dirname(__file__)
# A barrier has a party for each CPU, so even a nested pool needs that many processes.
has_full_barrier = False


def before(owner: object, name: str, change: "Callable[[Arguments], None]") -> None:
    """Lets change(arguments) edit the arguments that were passed to a method, by name."""
    import functools

    method = getattr(owner, name)

    @functools.wraps(method)
    def wrapper(*args: object, **kwargs: object) -> object:
        try:
            import inspect

            call = inspect.signature(method).bind(*args, **kwargs)
            change(call.arguments)
            args, kwargs = call.args, call.kwargs
        except Exception:  # noqa: BLE001, S110
            pass  # The method itself accepts or rejects such arguments.
        return method(*args, **kwargs)

    setattr(owner, name, wrapper)


def is_from_count(size: int) -> bool:
    """Programs often leave one CPU free."""
    return counts.was_told and counts.count - 1 <= size <= counts.count


def size_pool(arguments: "Arguments", name: str) -> None:
    """Other sizes are obeyed, because tasks may wait for each other."""
    size = arguments.get(name)
    if has_full_barrier or not counts.is_nested():
        arguments[name] = counts.count if size is None else size
    elif size and is_from_count(size) and not counts.is_local:
        arguments[name] = min(size, len(os.sched_getaffinity(0)))


def note_barrier(parties: int) -> None:
    global has_full_barrier
    has_full_barrier |= abs(parties - counts.count) <= 1


def patch_context(module: "ModuleType") -> None:
    if counts.is_local and module.__name__ == "multiprocessing.context":
        module.BaseContext.cpu_count = lambda self: counts.tell()
    before(module.BaseContext, "Barrier", lambda it: note_barrier(it["parties"]))


def patch_managers(module: "ModuleType") -> None:
    before(
        module.SyncManager,
        "Barrier",
        lambda it: note_barrier(it.get("kwds", {}).get("parties") or it["args"][0]),
    )


def patch_process(module: "ModuleType") -> None:
    """Tells a new process whether it is one of many. A fork server's own state may be out of date."""
    cls = module.BaseProcess
    start, bootstrap = cls.start, cls._bootstrap

    def is_one_of_many(process: "Any") -> bool:
        target, args = getattr(process, "_target", None), getattr(process, "_args", ())
        name = getattr(target, "__qualname__", type(target).__name__)
        kind = process._mos_kind = f"{type(process).__name__} {name}"
        if name == "_process_worker" and args:
            # An executor's queue has one more slot than it has workers.
            return getattr(args[0], "_maxsize", 0) != 2
        if name == "worker" and str(getattr(target, "__module__", "")).endswith(
            ".pool"
        ):
            return True
        return any(
            vars(it).get("_mos_kind") == kind and it.exitcode is None
            for it in list(module._children)
        )

    def start_with_state(self: "Any") -> object:
        self._mos_state = (
            counts.count,
            counts.was_told,
            has_full_barrier,
            is_one_of_many(self) or counts.is_nested(),
        )
        return start(self)

    def bootstrap_with_state(self: "Any", *args: object, **kwargs: object) -> object:
        global has_full_barrier
        if "_mos_state" in vars(self):
            counts.count, counts.was_told, has_full_barrier, is_nested = self._mos_state
            if is_nested:
                os.environ[counts.IN_WORKER] = "1"
        return bootstrap(self, *args, **kwargs)

    iter(module._children)  # Fails now, rather than in start(), if this has changed.
    cls.start, cls._bootstrap = start_with_state, bootstrap_with_state


def patch_popen(module: "ModuleType") -> None:
    """A new interpreter needs the hook too, even if the program has replaced its environment."""
    from _thread import RLock

    launch = module.Popen._launch
    locks: dict[int, RLock] = {}

    def launch_with_hook(self: object, process: object) -> object:
        # A forked child must not wait for a thread of its parent.
        with locks.setdefault(os.getpid(), RLock()):
            path = os.environ.get("PYTHONPATH", "")
            needed = {"MOS_WORKERS": str(counts.count)}
            if counts.is_local:
                needed["MOS_LOCAL_COUNTS"] = "1"
            if path.split(":")[0] != DIRECTORY:
                needed["PYTHONPATH"] = DIRECTORY + (":" + path if path else "")
            saved = {name: os.environ.get(name) for name in needed}
            if saved != needed:
                os.environ.update(needed)
                try:
                    return launch(self, process)
                finally:
                    for name, value in saved.items():
                        os.environ.pop(
                            name, None
                        ) if value is None else os.environ.update({name: value})
        return launch(self, process)

    module.Popen._launch = launch_with_hook


def patch_subprocess(module: "ModuleType") -> None:
    """A child that divides its input by the count must get the same one, whatever its PYTHONPATH."""
    import functools

    init = module.Popen.__init__

    @functools.wraps(init)
    def init_with_hook(self: object, *args: object, **kwargs: "Any") -> None:
        env = os.environ if kwargs.get("env") is None else kwargs["env"]
        if counts.was_told and len(args) < 2 and "MOS_WORKERS" in list(env):
            path = os.fsdecode(env.get("PYTHONPATH", ""))
            if DIRECTORY not in path.split(":"):
                path = DIRECTORY + (":" + path if path else "")
                kwargs["env"] = {**env, "PYTHONPATH": path}
        init(self, *args, **kwargs)

    module.Popen.__init__ = init_with_hook


def patch_pool(module: "ModuleType") -> None:
    def change(arguments: "Arguments") -> None:
        if not isinstance(arguments["self"], module.ThreadPool):
            size_pool(arguments, "processes")

    before(module.Pool, "__init__", change)


def patch_executor(module: "ModuleType") -> None:
    before(
        module.ProcessPoolExecutor, "__init__", lambda it: size_pool(it, "max_workers")
    )


def patch_joblib(module: "ModuleType") -> None:
    node_cpus, threading = module.cpu_count, module.ThreadingBackend

    def limited(cpus: int) -> int:
        return min(cpus, int(os.environ.get("LOKY_MAX_CPU_COUNT", cpus)))

    def resolve(arguments: "Arguments", cpus: "Callable[[], int]") -> None:
        if (arguments.get("n_jobs") or 0) < 0:
            arguments["n_jobs"] = max(cpus() + 1 + arguments["n_jobs"], 1)

    def configure(arguments: "Arguments") -> None:
        is_nested = counts.is_nested()
        if is_nested or isinstance(arguments["self"], threading):
            # n_jobs is only an upper limit, so such a pool may be smaller.
            if (is_nested or counts.was_told) and arguments.get("n_jobs") == limited(
                counts.count
            ) > node_cpus():
                arguments["n_jobs"] = -1
            resolve(arguments, node_cpus)

    for backend in module.LokyBackend, module.MultiprocessingBackend, threading:
        before(
            backend,
            "effective_n_jobs",
            lambda it: resolve(it, lambda: limited(counts.tell())),
        )
        before(backend, "configure", configure)


def patch_dask(module: "ModuleType") -> None:
    setting = module.config.get

    def change(arguments: "Arguments") -> None:
        if not setting("num_workers", 0):
            size_pool(arguments, "num_workers")

    before(module, "get", change)


def patch_local_cluster(module: "ModuleType") -> None:
    node_cpus, with_process = module.CPU_COUNT, module.Nanny

    def change(arguments: "Arguments") -> None:
        processes = arguments.get("processes")
        if processes is None:
            processes = issubclass(
                arguments.get("worker_class") or with_process, with_process
            )
        if processes and arguments.get("n_workers") is None and not counts.is_nested():
            threads = arguments["threads_per_worker"] = (
                arguments.get("threads_per_worker") or 1
            )
            arguments["n_workers"] = max(counts.count // threads, 1)
        elif not processes or not is_from_count(arguments.get("n_workers") or -1):
            return
        # Dask would divide the memory of one node among all workers.
        share = min(
            (arguments.get("threads_per_worker") or 1) / min(counts.count, node_cpus),
            1.0,
        )
        arguments.setdefault("worker_kwargs", {}).setdefault("memory_limit", share)

    before(module.LocalCluster, "__init__", change)


PATCHES: "dict[str, Callable[[ModuleType], None]]" = {
    "concurrent.futures.process": patch_executor,
    "dask.multiprocessing": patch_dask,
    "distributed.deploy.local": patch_local_cluster,
    "joblib._parallel_backends": patch_joblib,
    "joblib.externals.loky.backend.popen_loky_posix": patch_popen,
    "loky.backend.popen_loky_posix": patch_popen,
    "subprocess": patch_subprocess,
}
for package in "multiprocessing", "multiprocess":
    PATCHES[package + ".context"] = patch_context
    PATCHES[package + ".managers"] = patch_managers
    PATCHES[package + ".pool"] = patch_pool
    PATCHES[package + ".popen_forkserver"] = PATCHES[package + ".popen_spawn_posix"] = (
        patch_popen
    )
    PATCHES[package + ".process"] = patch_process
