"""Sizes Python's process pools for `mosrun --workers`, announces their workers, and loads the
fast path for their queues.

os.cpu_count() is not changed, because libraries size their thread pools by it. Each pool's default
is replaced instead, when the program imports its module.

A count that the program can ask for is the same in every process, because it may divide its input
by it. Only the size of a pool depends on who creates it.
"""

import os
import sys

# Python 2 must be able to compile this file, so types are in comments.
TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable  # noqa: F401
    from types import ModuleType  # noqa: F401

DIRECTORY = os.path.dirname(__file__)
# A barrier has a party for each CPU, so even a nested pool needs that many processes.
has_full_barrier = False
# The values of home::program::Announcement.
PARENT, FORKED, SPAWNED, FINISHED, HELPER = range(1, 6)
WORKER_FUNCTIONS = ".pool.worker", ".process._process_worker", ".process_executor._process_worker"
HELPER_COMMANDS = b"resource_tracker import main", b"forkserver import main"
# Pools that follow each other within this many seconds are left to measurement.
MIN_POOL_INTERVAL = 0.5
starting_role = None


def announce(what):
    """A worker's announcement returns on the node that it is placed on."""
    try:
        os.open("/proc/self/mospool", os.O_CREAT, what)
    except OSError:  # It always fails.
        pass


def patch_process(module):
    from time import monotonic

    cls, last_pool = module.BaseProcess, [float("-inf")]
    start, bootstrap = cls.start, cls._bootstrap

    def is_lasting_worker(process):
        target, args = getattr(process, "_target", None), getattr(process, "_args", ())
        if type(target) is not type(start):
            return False
        name = "%s.%s" % (target.__module__, target.__name__)
        if not name.endswith(WORKER_FUNCTIONS) or not args or not hasattr(args[0], "_reader"):
            return False
        queue, now = args[0], monotonic()
        if not hasattr(queue, "_mos_is_lasting"):
            max_tasks = "loky" not in name and len(args) > 4 and args[4]
            queue._mos_is_lasting = not max_tasks and now - last_pool[0] > MIN_POOL_INTERVAL
            last_pool[0] = now
        return queue._mos_is_lasting

    def start_and_announce(self):
        global starting_role
        is_manager = getattr(getattr(self, "_target", None), "__name__", None) == "_run_server"
        role = starting_role = HELPER if is_manager else SPAWNED if is_lasting_worker(self) else None
        if role:
            self._mos_role = role
            announce(PARENT)
        return start(self)

    def bootstrap_where_placed(self, *args, **kwargs):
        role = vars(self).get("_mos_role")
        if not role:
            return bootstrap(self, *args, **kwargs)
        # The warden ignores a worker's second announcement.
        announce(FORKED if role == SPAWNED else role)
        try:
            return bootstrap(self, *args, **kwargs)
        finally:
            announce(FINISHED)

    cls.start, cls._bootstrap = start_and_announce, bootstrap_where_placed


def patch_spawn(module):
    """A spawned worker announces itself before it imports the program."""
    get_data, prepare = module.get_preparation_data, module.prepare

    def announce_and_prepare(data):
        if data.get("mos_role"):
            announce(data["mos_role"])
        return prepare(data)

    module.get_preparation_data = lambda *args, **kwargs: dict(get_data(*args, **kwargs), mos_role=starting_role)
    module.prepare = announce_and_prepare


def announce_role():
    words = getattr(sys, "argv", [])
    if words[1:2] == ["--process-name"] and "LokyProcess" in str(words):
        announce(SPAWNED)
    elif words[:1] == ["-c"] and os.path.exists("/proc/self/cmdline"):
        with open("/proc/self/cmdline", "rb") as file:
            if any(map(file.read().__contains__, HELPER_COMMANDS)):
                announce(HELPER)


def patch_helper(cls, name):
    """This method may start a resource tracker, which must not be placed before it can say what it is."""
    method = getattr(cls, name)

    def announce_and_call(*args, **kwargs):
        announce(PARENT)
        return method(*args, **kwargs)

    setattr(cls, name, announce_and_call)


def is_worker():
    """A pool within a worker keeps its usual size, or a job would have N * N processes."""
    modules = map(sys.modules.get, ["multiprocessing.process", "multiprocess.process"])
    return any(it and it.current_process().name != "MainProcess" for it in modules)


def before(cls, name, change):
    """Lets change(arguments) edit the arguments that were passed to a method, by name."""
    import functools

    method = getattr(cls, name)

    @functools.wraps(method)
    def wrapper(*args, **kwargs):
        try:
            import inspect

            call = inspect.signature(method).bind(*args, **kwargs)
            change(call.arguments)
            args, kwargs = call.args, call.kwargs
        except Exception:  # The method itself accepts or rejects such arguments.
            pass
        return method(*args, **kwargs)

    setattr(cls, name, wrapper)


def default(arguments, name, value):
    if arguments.get(name) is None and (has_full_barrier or not is_worker()):
        arguments[name] = value


def patch_context(module, count):
    def cpu_count(self):
        return count

    def on_barrier(arguments):
        global has_full_barrier
        has_full_barrier |= arguments["parties"] in (count - 1, count, count + 1)

    module.BaseContext.cpu_count = cpu_count
    before(module.BaseContext, "Barrier", on_barrier)


def patch_popen(module, count):
    """A new interpreter needs this module too, even if the program has replaced its environment."""
    from _thread import RLock

    launch, locks = module.Popen._launch, {}

    def launch_with_hook(self, process):
        # A forked child must not wait for a thread of its parent.
        with locks.setdefault(os.getpid(), RLock()):
            path, workers = os.environ.get("PYTHONPATH"), os.environ.get("MOS_WORKERS")
            if not path or path.split(":")[0] != DIRECTORY or workers != str(count):
                os.environ.update(PYTHONPATH=DIRECTORY + (":" + path if path else ""), MOS_WORKERS=str(count))
                try:
                    return launch(self, process)
                finally:
                    for name, value in ("PYTHONPATH", path), ("MOS_WORKERS", workers):
                        os.environ.pop(name, None) if value is None else os.environ.update({name: value})
        return launch(self, process)

    module.Popen._launch = launch_with_hook


def patch_pool(module, count):
    def change(arguments):
        if not isinstance(arguments["self"], module.ThreadPool):
            default(arguments, "processes", count)

    before(module.Pool, "__init__", change)


def patch_executor(module, count):
    before(module.ProcessPoolExecutor, "__init__", lambda it: default(it, "max_workers", count))


def patch_joblib(module, count):
    node_cpus, threading = module.cpu_count, module.ThreadingBackend

    def job_cpus():
        return min(count, int(os.environ.get("LOKY_MAX_CPU_COUNT", count)))

    def resolve(arguments, cpus):
        if (arguments.get("n_jobs") or 0) < 0:
            arguments["n_jobs"] = max(cpus() + 1 + arguments["n_jobs"], 1)

    def size_pool(arguments):
        # n_jobs is only an upper limit, so a nested pool may be smaller.
        if is_worker() and arguments.get("n_jobs") == job_cpus() > node_cpus():
            arguments["n_jobs"] = -1
        if is_worker() or isinstance(arguments["self"], threading):
            resolve(arguments, node_cpus)

    for backend in module.LokyBackend, module.MultiprocessingBackend, threading:
        before(backend, "effective_n_jobs", lambda it: resolve(it, job_cpus))
        before(backend, "configure", size_pool)


def patch_dask(module, count):
    setting = module.config.get
    before(module, "get", lambda it: default(it, "num_workers", setting("num_workers", 0) or count))


def patch_local_cluster(module, count):
    node_cpus, with_process = module.CPU_COUNT, module.Nanny

    def change(arguments):
        processes = arguments.get("processes")
        if processes is None:
            processes = issubclass(arguments.get("worker_class") or with_process, with_process)
        if processes and arguments.get("n_workers") is None and not is_worker():
            threads = arguments["threads_per_worker"] = arguments.get("threads_per_worker") or 1
            arguments["n_workers"] = max(count // threads, 1)
            # Dask would divide the memory of one node among all workers.
            share = min(threads / min(count, node_cpus), 1.0)
            arguments.setdefault("worker_kwargs", {}).setdefault("memory_limit", share)

    before(module.LocalCluster, "__init__", change)


PATCHES = {
    "multiprocessing.context": patch_context,
    "multiprocessing.pool": patch_pool,
    "multiprocessing.popen_forkserver": patch_popen,
    "multiprocessing.popen_spawn_posix": patch_popen,
    "joblib.externals.loky.backend.popen_loky_posix": patch_popen,
    "concurrent.futures.process": patch_executor,
    "joblib._parallel_backends": patch_joblib,
    "dask.multiprocessing": patch_dask,
    "distributed.deploy.local": patch_local_cluster,
}
ANNOUNCERS = {
    "multiprocess.process": patch_process,
    "multiprocessing.process": patch_process,
    "multiprocessing.spawn": patch_spawn,
    "multiprocessing.pool": lambda it: patch_helper(it.Pool, "_setup_queues"),
    "concurrent.futures.process": lambda it: patch_helper(it._SafeQueue, "__init__"),
    "joblib.executor": lambda it: patch_helper(it, "get_memmapping_executor"),
}
POOL_MODULES = {
    "concurrent.futures.process",
    "joblib.externals.loky.process_executor",
    "multiprocess.pool",
    "multiprocessing.pool",
}
QUEUE_MODULES = {
    "concurrent.futures.process",
    "joblib.externals.loky.backend.queues",
    "joblib.pool",
    "loky.backend.queues",
    "multiprocess.pool",
    "multiprocess.queues",
    "multiprocessing.pool",
    "multiprocessing.queues",
}
ALWAYS_PATCHED = set(ANNOUNCERS) | POOL_MODULES | QUEUE_MODULES


def has_fast_queues():
    """The deputy knows the semaphores of glibc only."""
    disabled = set(os.environ.get("MOS_DISABLE", "").replace(",", " ").split())
    try:
        libc = os.confstr("CS_GNU_LIBC_VERSION").split()[1].split(".")
    except (AttributeError, OSError, ValueError):
        return False
    return (
        sys.implementation.name == "cpython"
        and sys.version_info >= (3, 8)
        and (int(libc[0]), int(libc[1])) >= (2, 21)
        and sys.maxsize > 1 << 32
        and not disabled & {"all", "pool-queues"}
    )


def patch_with(name, module):
    from importlib.machinery import SourceFileLoader

    if name not in sys.modules:
        patcher = type(sys)(name)
        try:
            SourceFileLoader(name, os.path.join(DIRECTORY, name + ".py")).exec_module(patcher)
        except OSError:  # The cache directory has been cleared.
            return
        sys.modules.setdefault(name, patcher)
    sys.modules[name].patch(module)


class Loader:
    """Runs a module with its real loader, then patches it."""

    def __init__(self, loader, count):
        self.loader, self.count = loader, count

    def __getattr__(self, name):
        return getattr(self.loader, name)

    def exec_module(self, module):
        module.__loader__ = module.__spec__.loader = self.loader
        self.loader.exec_module(module)
        patch(module, self.count)


def ignore_numpy_feature_warning():
    # type: () -> None
    """mosrun disables CPU features by the names of all numpy versions, and numpy warns about the
    others. The filter is added just before that, so that it precedes the program's own."""
    if "NPY_DISABLE_CPU_FEATURES" in os.environ.get("MOS_CPU", ""):
        import warnings

        warnings.filterwarnings("ignore", ".*NPY_DISABLE_CPU_FEATURES")


class Finder:
    def __init__(self, count):
        self.count = count

    def find_spec(self, name, path=None, target=None):
        if name.endswith("._multiarray_umath"):
            ignore_numpy_feature_warning()
        if name not in ALWAYS_PATCHED and not (self.count and name in PATCHES):
            return None
        if self not in sys.meta_path:  # The program has wrapped the finders.
            return None
        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            spec = hasattr(finder, "find_spec") and finder.find_spec(name, path, target)
            if spec:
                if hasattr(spec.loader, "exec_module"):
                    spec.loader = Loader(spec.loader, self.count)
                return spec
        return None


def attempt(module, change, feature=""):
    # type: (ModuleType, Callable[[], object], str) -> None
    """If change() fails, restores the module and its classes, and warns that the feature is missing."""
    classes = [it for it in list(vars(module).values()) if issubclass(type(it), type)]
    saved = [(owner, dict(vars(owner))) for owner in [module] + classes]
    try:
        change()
    except Exception as error:
        for owner, attributes in saved:
            for name in set(vars(owner)) - set(attributes):
                delattr(owner, name)
            for name, value in attributes.items():
                if vars(owner).get(name) is not value:
                    setattr(owner, name, value)
        try:
            if feature:
                message = "mosrun: warning: %s does not support this version of %s: %s\n"
                sys.stderr.write(message % (feature, module.__name__, error))
        except (AttributeError, OSError, ValueError):  # It is closed.
            pass


def patch(module, count):
    name = module.__name__
    if name in QUEUE_MODULES:
        attempt(module, lambda: has_fast_queues() and patch_with("_mos_queues", module))
    if name in POOL_MODULES:
        attempt(module, lambda: patch_with("_mos_losses", module), "the detection of lost workers")
    if name in ANNOUNCERS:  # Otherwise its workers are placed by their measured CPU time.
        attempt(module, lambda: ANNOUNCERS[name](module))
    if count and name in PATCHES:
        attempt(module, lambda: PATCHES[name](module, count), "--workers")


def install(count):
    sys.meta_path.insert(0, Finder(count))
    # A .pth file may have imported some already.
    for name in (PATCHES.keys() | ALWAYS_PATCHED) & sys.modules.keys():
        if sys.modules[name]:
            patch(sys.modules[name], count)


def import_hidden_module():
    """Imports the sitecustomize that Python would have found without this one."""
    sys.path[:] = [entry for entry in sys.path if entry != DIRECTORY]
    this = sys.modules.pop(__name__)
    try:
        __import__(__name__)
    except ImportError as error:
        if getattr(error, "name", __name__) != __name__:
            raise
    finally:
        sys.modules.setdefault(__name__, this)


def worker_count():
    """Returns 0 without --workers, or if the user has given Python a count."""
    own = sys._xoptions.get("cpu_count") or os.environ.get("PYTHON_CPU_COUNT") or "default"
    count = os.environ.get("MOS_WORKERS", "")
    return int(count) if count.isdecimal() and (own == "default" or sys.version_info < (3, 13)) else 0


if sys.version_info >= (3, 6):
    announce_role()
    install(worker_count())
import_hidden_module()
