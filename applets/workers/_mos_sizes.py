"""Gives process pools the job's size by default, and passes the count on to new processes."""

import os
import sys

import _mos_counts as counts
from _mos_counts import DefaultSize, is_in_worker

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from types import ModuleType
    from typing import Any

    Arguments = dict[str, Any]

hook = sys.modules["_mos_hook"]
DIRECTORY: str = hook.DIRECTORY
# The adapters know the pools of Python 3.8 and later.
CAN_GROW = sys.hexversion >= 0x03080000


def pool_size() -> int:
    """In a notebook, this includes the nodes that have joined since the count was taken."""
    size = os.environ.get("MOS_POOL_SIZE", "")
    return max(counts.count, int(size) if size.isdecimal() else 0)


def node_cpus() -> int:
    """What the standard library would count for a default pool without mos."""
    if sys.version_info >= (3, 13):
        return len(counts.real_mask(0))
    return counts.real_count() or 1


def thread_pool_size(threads: int, most: int, native: int = 0) -> int:
    if most <= threads or not CAN_GROW:
        return threads
    size = counts.DefaultThreads(most)
    size.threads, size.native = threads, native or most
    return size


def wraps(original: object) -> "Any":
    """Most Python processes need no functools."""
    return hook.standard("functools").wraps(original)


def before(owner: object, name: str, change: "Callable[[Arguments], None]") -> None:
    """Lets change(arguments) edit the arguments that were passed to a method, by name."""
    method = inner = getattr(owner, name)
    while hasattr(inner, "__wrapped__"):
        inner = inner.__wrapped__

    def wrapper(*args: object, **kwargs: object) -> object:
        try:
            code = inner.__code__
            names = code.co_varnames[: min(code.co_argcount, len(args))]
            arguments = dict(**dict(zip(names, args)), **kwargs)
            change(arguments)
            args, kwargs = (*map(arguments.pop, names), *args[len(names) :]), arguments
        except Exception:  # noqa: BLE001, S110
            pass  # The method itself accepts or rejects such arguments.
        return method(*args, **kwargs)

    setattr(owner, name, wraps(method)(wrapper))


def size_pool(arguments: "Arguments", name: str) -> None:
    if arguments.get(name) is None:
        is_large = CAN_GROW or not is_in_worker()
        arguments[name] = DefaultSize(
            pool_size() if is_large else len(counts.home_cpus)
        )


def patch_context(module: "ModuleType") -> None:
    if counts.is_local:
        module.BaseContext.cpu_count = counts.cpu_count


def hook_variables(path: str) -> "dict[str, str]":
    """What a new interpreter needs for the hook, given the program's PYTHONPATH."""
    needed = {"MOS_WORKERS": str(counts.count)}
    if counts.is_local:
        needed["MOS_LOCAL_COUNTS"] = "1"
    if path.split(":")[0] != DIRECTORY:
        needed["PYTHONPATH"] = DIRECTORY + (":" + path if path else "")
    return needed


def patch_popen(module: "ModuleType") -> None:
    """A new interpreter needs the hook too, even if the program has replaced its environment."""
    from _thread import RLock

    launch = module.Popen._launch
    locks: dict[int, RLock] = {}

    def launch_with_hook(self: object, process: object) -> object:
        # A forked child must not wait for a thread of its parent.
        with locks.setdefault(os.getpid(), RLock()):
            needed = hook_variables(os.environ.get("PYTHONPATH", ""))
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
    init = module.Popen.__init__

    def init_with_hook(self: object, *args: object, **kwargs: "Any") -> None:
        env = os.environ if kwargs.get("env") is None else kwargs["env"]
        if len(args) < 2 and "MOS_WORKERS" in list(env):
            path = os.fsdecode(env.get("PYTHONPATH", ""))
            if DIRECTORY not in path.split(":"):
                path = DIRECTORY + (":" + path if path else "")
                kwargs["env"] = {**env, "PYTHONPATH": path}
        init(self, *args, **kwargs)

    module.Popen.__init__ = wraps(init)(init_with_hook)


def patch_pool(module: "ModuleType") -> None:
    def change(arguments: "Arguments") -> None:
        if not isinstance(arguments["self"], module.ThreadPool):
            size_pool(arguments, "processes")
        elif arguments.get("processes") is None and not counts.is_local:
            arguments["processes"] = thread_pool_size(node_cpus(), counts.count)

    before(module.Pool, "__init__", change)


def patch_executor(module: "ModuleType") -> None:
    def change(arguments: "Arguments") -> None:
        if "loky" not in module.__name__:
            size_pool(arguments, "max_workers")
        elif arguments.get("max_workers") is None and not counts.is_local:
            arguments["max_workers"] = DefaultSize(counts.loky_limit(pool_size()))

    before(module.ProcessPoolExecutor, "__init__", change)


def patch_thread_executor(module: "ModuleType") -> None:
    def change(arguments: "Arguments") -> None:
        if arguments.get("max_workers") is None:
            threads = min(32, node_cpus() + 4) if CAN_GROW else 5 * node_cpus()
            # A program may expect a thread for each CPU that it has counted.
            most = counts.count + 4
            arguments["max_workers"] = thread_pool_size(threads, most, min(32, most))

    before(module.ThreadPoolExecutor, "__init__", change)


class ThreadLimit(str):
    """A variable of joblib's workers. joblib renews its pool if one has changed, so it compares as on N CPUs."""

    native: object

    def __eq__(self, other: object) -> bool:
        return bool(self.native == getattr(other, "native", other))

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return hash(self.native)

    def __reduce__(self) -> "tuple[Any, ...]":
        return str, (str(self),)


def patch_thread_limits(module: "ModuleType") -> None:
    """joblib divides the CPUs among the compute threads of its workers, but those share one node."""
    import _thread

    dividing, prepare = _thread._local(), module.LokyBackend._prepare_worker_env

    def cpu_count() -> int:
        return counts.loky_limit(getattr(dividing, "cpus", len(counts.home_cpus)))

    def prepare_for_node(*args: object, **kwargs: object) -> object:
        variables = prepare(*args, **kwargs)
        dividing.cpus = counts.count
        try:
            native = prepare(*args, **kwargs)
        finally:
            del dividing.cpus
        for name, value in variables.items():
            variables[name] = ThreadLimit(value)
            variables[name].native = native.get(name)
        return variables

    vars(module)["cpu_count"] = cpu_count
    module.LokyBackend._prepare_worker_env = prepare_for_node


def patch_joblib(module: "ModuleType") -> None:
    threading = module.ThreadingBackend

    def home_cpus() -> int:
        return counts.loky_limit(len(counts.home_cpus))

    def resolve(n_jobs: "int | None", cpus: int) -> "Any":
        is_relative = n_jobs is not None and n_jobs < 0
        return (
            max(counts.loky_limit(cpus) + 1 + (n_jobs or 0), 1)
            if is_relative
            else n_jobs
        )

    def count(arguments: "Arguments") -> None:
        arguments["n_jobs"] = resolve(arguments["n_jobs"], counts.count)

    def configure(arguments: "Arguments") -> None:
        n_jobs = arguments["n_jobs"]
        if not isinstance(arguments["self"], threading):
            if n_jobs < 0:
                arguments["n_jobs"] = DefaultSize(resolve(n_jobs, pool_size()))
        # scikit-learn resolves -1 before it gets here.
        elif n_jobs < 0 or n_jobs == resolve(-1, counts.count) > home_cpus():
            threads = resolve(min(n_jobs, -1), home_cpus())
            arguments["n_jobs"] = thread_pool_size(
                threads, resolve(n_jobs, counts.count)
            )

    for backend in module.LokyBackend, module.MultiprocessingBackend, threading:
        before(backend, "effective_n_jobs", count)
        before(backend, "configure", configure)
    vars(module)["cpu_count"] = home_cpus
    if hasattr(module.LokyBackend, "_prepare_worker_env"):
        patch_thread_limits(module)


def patch_dask(module: "ModuleType") -> None:
    setting = module.config.get

    def change(arguments: "Arguments") -> None:
        if not setting("num_workers", 0):
            size_pool(arguments, "num_workers")

    before(module, "get", change)


def may_fill_cluster() -> bool:
    """For a default pool that cannot grow later."""
    import _mos_warden

    return not is_in_worker() and _mos_warden.admit(100, 0)


def patch_local_cluster(module: "ModuleType") -> None:
    cpus, with_process = module.CPU_COUNT, module.Nanny

    def change(arguments: "Arguments") -> None:
        processes = arguments.get("processes")
        if processes is None:
            processes = issubclass(
                arguments.get("worker_class") or with_process, with_process
            )
        if processes and arguments.get("n_workers") is None and may_fill_cluster():
            threads = arguments["threads_per_worker"] = (
                arguments.get("threads_per_worker") or 1
            )
            arguments["n_workers"] = max(pool_size() // threads, 1)
        elif not processes or not counts.is_cluster_sized(
            arguments.get("n_workers") or 0
        ):
            return
        # Dask would divide the memory of one node among all workers.
        share = min(
            (arguments.get("threads_per_worker") or 1) / min(counts.count, cpus),
            1.0,
        )
        arguments.setdefault("memory_limit", share)

    before(module.LocalCluster, "__init__", change)


PATCHES: "dict[str, Callable[[ModuleType], None]]" = {
    "concurrent.futures.process": patch_executor,
    "concurrent.futures.thread": patch_thread_executor,
    "dask.multiprocessing": patch_dask,
    "distributed.deploy.local": patch_local_cluster,
    "joblib._parallel_backends": patch_joblib,
    "joblib.externals.loky.backend.popen_loky_posix": patch_popen,
    "joblib.externals.loky.process_executor": patch_executor,
    "loky.backend.popen_loky_posix": patch_popen,
    "loky.process_executor": patch_executor,
    "multiprocessing.context": patch_context,
    "subprocess": patch_subprocess,
}
for package in "multiprocessing", "multiprocess":
    PATCHES[package + ".pool"] = patch_pool
    PATCHES[package + ".popen_forkserver"] = PATCHES[package + ".popen_spawn_posix"] = (
        patch_popen
    )
