"""Patches modules as the program imports them, and announces the workers of process pools.

The other patches are in the _mos modules, which are not on the program's search path.
"""

import os
import sys

# Python 2 must be able to compile this file, so types are in comments.
TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable  # noqa: F401
    from types import ModuleType  # noqa: F401

DIRECTORY = os.path.dirname(__file__)
# The values of home::program::Announcement.
PARENT, FORKED, SPAWNED, FINISHED, HELPER = range(1, 6)
CHILD = 7
WORKER_FUNCTIONS = ".pool.worker", ".process._process_worker", ".process_executor._process_worker"
HELPER_COMMANDS = b"resource_tracker import main", b"forkserver import main"
# Pools that follow each other within this many seconds are left to measurement.
MIN_POOL_INTERVAL = 0.5
# The C library serves a larger buffer with mmap and mremap.
READ_SIZE = 120 << 10
NUMPY_DISABLE = os.environ.get("MOS_NUMPY_DISABLE", "")
IN_WORKER = "MOS_IN_WORKER"
words = getattr(sys, "argv", [])
is_loky_worker = words[1:2] == ["--process-name"] and "LokyProcess" in str(words)
# Of the process that is being started: its role, and the signal mask that a template has replaced.
starting_role = starting_mask = None
repeats_tasks = sys.version_info >= (3, 8) and bool(os.environ.get("MOS_RETRY_TASKS"))
# For each module, the patches that --workers and a Jupyter kernel need.
patches = {}  # type: dict[str, list[Callable[[ModuleType], None]]]


def announce(what):
    """A worker's announcement returns on the node that it is placed on."""
    try:
        os.open("/proc/self/mospool", os.O_CREAT, what)
    except OSError:  # It always fails.
        pass


def task_queue(process):
    """Returns None unless the process is a worker of a pool, and has not been started."""
    target, args = getattr(process, "_target", None), getattr(process, "_args", ())
    if type(target) is not type(task_queue) or not args:
        return None
    is_worker = ("%s.%s" % (target.__module__, target.__name__)).endswith(WORKER_FUNCTIONS)
    return args[0] if is_worker and hasattr(args[0], "_reader") else None


def patch_process(module):
    """_mos_growth and _mos_retry take part by giving a pool's queue a demand and a broker."""
    from time import monotonic

    cls, last_pool = module.BaseProcess, [float("-inf")]
    start, bootstrap = cls.start, cls._bootstrap

    def role_of(process, queue):
        if not queue:
            is_manager = getattr(getattr(process, "_target", None), "__name__", None) == "_run_server"
            return HELPER if is_manager else None
        if not hasattr(queue, "_mos_is_lasting"):
            max_tasks = "loky" not in process._target.__module__ and any(process._args[4:5])
            queue._mos_is_lasting = not max_tasks and monotonic() - last_pool[0] > MIN_POOL_INTERVAL
            last_pool[0] = monotonic()
        return SPAWNED if queue._mos_is_lasting else None

    def start_and_announce(self):
        global starting_role, starting_mask
        queue = task_queue(self)
        state = vars(queue) if queue and "_mos_is_clone" not in vars(self) else {}
        demand, broker = state.get("_mos_demand"), state.get("_mos_broker")
        if demand:
            demand.before_start(self)
        role = starting_role = role_of(self, queue)
        starting_mask = vars(self).get("_mos_template", [None])[-1]
        if role:
            self._mos_role = role
            announce(PARENT)
        return broker.start(self, start) if broker else start(self)

    def bootstrap_where_placed(self, *args, **kwargs):
        if job_count and task_queue(self):
            os.environ[IN_WORKER] = "1"
        if "_mos_template" in vars(self):
            load("_mos_template").restore(self)
        role = vars(self).get("_mos_role")
        # The warden ignores a worker's second announcement.
        announce(FORKED if role == SPAWNED else role or CHILD)
        try:
            if vars(self).get("_mos_channel"):
                self._target = __import__("_mos_tasks").runner(self)
            return bootstrap(self, *args, **kwargs)
        finally:
            if role:
                announce(FINISHED)

    cls.start, cls._bootstrap = start_and_announce, bootstrap_where_placed


def patch_spawn(module):
    """A spawned worker announces itself before it imports the program."""
    get_data, prepare = module.get_preparation_data, module.prepare

    def announce_and_prepare(data):
        if data.get("mos_mask") is not None:
            import signal

            signal.pthread_sigmask(signal.SIG_SETMASK, data["mos_mask"])
        announce(data.get("mos_role") or CHILD)
        return prepare(data)

    def get_more_data(*args, **kwargs):
        return dict(get_data(*args, **kwargs), mos_role=starting_role, mos_mask=starting_mask)

    module.get_preparation_data, module.prepare = get_more_data, announce_and_prepare


def announce_role():
    if is_loky_worker:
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


ANNOUNCERS = {
    "multiprocess.process": patch_process,
    "multiprocess.spawn": patch_spawn,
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
RETRY_MODULES = POOL_MODULES | {"loky.process_executor", "multiprocessing.spawn"}
ALWAYS_PATCHED = set(ANNOUNCERS) | RETRY_MODULES | QUEUE_MODULES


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


def load(name):
    # type: (str) -> ModuleType | None
    try:
        return __import__(name)
    except (ImportError, OSError):  # The cache directory has been cleared.
        return None


def own_spec(name):
    # type: (str) -> object
    from importlib.machinery import ModuleSpec, SourceFileLoader

    path = os.path.join(DIRECTORY, name + ".py")
    spec = ModuleSpec(name, SourceFileLoader(name, path), origin=path)
    spec.has_location = True
    return spec if os.path.exists(path) else None


def patch_with(name, module):
    patcher = load(name)
    if patcher:
        patcher.patch(module)


class Loader:
    """Runs a module with its real loader, then patches it."""

    def __init__(self, loader):
        self.loader = loader

    def __getattr__(self, name):
        return getattr(self.loader, name)

    def exec_module(self, module):
        module.__loader__ = module.__spec__.loader = self.loader
        self.loader.exec_module(module)
        patch(module)


class NumpyLoader(Loader):
    """Limits the CPU features that numpy selects; see src/wire/cpu/numpy.rs."""

    def create_module(self, spec):
        origin = spec.origin
        # This path tells a remote node that the limit applies.
        spec.origin = "/./././".join(os.path.split(origin))
        try:
            module = self.call_with_limit(self.loader.create_module, spec)
        finally:
            spec.origin = origin
        module.__file__ = origin
        return module

    def exec_module(self, module):
        module.__loader__ = module.__spec__.loader = self.loader
        self.call_with_limit(self.loader.exec_module, module)

    def call_with_limit(self, function, argument):
        import warnings

        name = "NPY_DISABLE_CPU_FEATURES"
        if name in os.environ or "NPY_ENABLE_CPU_FEATURES" in os.environ:
            return function(argument)
        # The value has the names of all numpy versions, and numpy warns about those of the others.
        warnings.filterwarnings("ignore", ".*" + name)
        os.putenv(name, NUMPY_DISABLE)
        try:
            return function(argument)
        finally:
            os.unsetenv(name)


class Finder:
    def find_spec(self, name, path=None, target=None):
        if name.startswith("_mos_"):
            return own_spec(name)
        is_numpy = NUMPY_DISABLE and name.endswith("._multiarray_umath")
        if name not in ALWAYS_PATCHED and name not in patches and not is_numpy:
            return None
        if self not in sys.meta_path:  # The program has wrapped the finders.
            return None
        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            spec = hasattr(finder, "find_spec") and finder.find_spec(name, path, target)
            if spec:
                if is_numpy and (spec.origin or "").endswith(".so"):
                    spec.loader = NumpyLoader(spec.loader)
                elif hasattr(spec.loader, "exec_module"):
                    spec.loader = Loader(spec.loader)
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


def patch(module):
    name = module.__name__
    if name in QUEUE_MODULES:
        attempt(module, lambda: has_fast_queues() and patch_with("_mos_queues", module))
    if name in POOL_MODULES:
        attempt(module, lambda: patch_with("_mos_losses", module), "the detection of lost workers")
    if name in RETRY_MODULES and repeats_tasks:  # Before the next, so that it applies to placed workers.
        attempt(module, lambda: patch_with("_mos_retry", module), "the repetition of lost tasks")
    if name in ANNOUNCERS:  # Otherwise its workers are placed by their measured CPU time.
        attempt(module, lambda: ANNOUNCERS[name](module))
    for change in patches.get(name, []):
        attempt(module, lambda: change(module), "--workers")


def read_modules_directly():
    # type: () -> None
    """Reads a module with four syscalls instead of nine. A remote process waits for its host in each."""
    from importlib.machinery import SourceFileLoader

    # The program may replace these later.
    get_data, open_file, read, close = SourceFileLoader.get_data, os.open, os.read, os.close

    def read_file(self, path):
        if type(path) is str and "\0" not in path:
            fd = open_file(path, os.O_RDONLY)
            try:
                return b"".join(iter(lambda: read(fd, READ_SIZE), b""))
            except IsADirectoryError:  # It lacks the name.
                pass
            finally:
                close(fd)
        return get_data(self, path)

    setattr(SourceFileLoader, "get_data", read_file)


def install(count):
    sys.modules["_mos_hook"] = sys.modules[__name__]
    sys.meta_path.insert(0, Finder())
    patchers = [load("_mos_kernel")] if "MOS_KERNEL" in os.environ else []
    counts = count and load("_mos_counts")
    if counts:
        counts.count = count
        patchers += [load("_mos_sizes"), load("_mos_threads")] + ([] if counts.is_local else [counts])
    for patcher in filter(None, patchers):
        for name, change in patcher.PATCHES.items():
            patches.setdefault(name, []).append(change)
    read_modules_directly()
    # A .pth file may have imported some already.
    for name in (patches.keys() | ALWAYS_PATCHED) & sys.modules.keys():
        if sys.modules[name]:
            patch(sys.modules[name])
    if is_loky_worker and repeats_tasks and load("_mos_effects"):
        # It imports its initializer's module before it knows its pool, and that may register an exit handler.
        load("_mos_effects").patch_once()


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
    job_count = worker_count()
    install(job_count)
import_hidden_module()
