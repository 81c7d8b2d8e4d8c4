"""Patches modules as the program imports them.

The patches are in the _mos modules, which are not on the program's search path.
"""

# Python 2 must be able to compile this file, so types are in comments.
import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable  # noqa: F401
    from importlib.machinery import ModuleSpec  # noqa: F401
    from types import CodeType, ModuleType  # noqa: F401
    from typing import Any  # noqa: F401

DIRECTORY = os.path.dirname(__file__)
# The values of home::program::Announcement.
PARENT, FORKED, SPAWNED, FINISHED, HELPER = range(1, 6)
CHILD = 7
HELPER_COMMANDS = b"resource_tracker import main", b"forkserver import main"
# The C library serves a larger buffer with mmap and mremap.
READ_SIZE = 120 << 10
NUMPY_DISABLE = os.environ.get("MOS_NUMPY_DISABLE", "")
# The subjects of this process's warnings, and those of its ancestors.
WARNED = "MOS_WARNED"
PROCESS_MODULES = {
    "concurrent.futures.process",
    "concurrent.futures.thread",
    "joblib.executor",
    "joblib.externals.loky.process_executor",
    "loky.process_executor",
    "multiprocess.pool",
    "multiprocess.process",
    "multiprocess.spawn",
    "multiprocessing.pool",
    "multiprocessing.process",
    "multiprocessing.spawn",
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
ALWAYS_PATCHED = PROCESS_MODULES | QUEUE_MODULES
words = getattr(sys, "argv", [])
is_loky_worker = words[1:2] == ["--process-name"] and "LokyProcess" in str(words)
repeats_tasks = sys.version_info >= (3, 8) and bool(os.environ.get("MOS_RETRY_TASKS"))
# For each module, the patches that --workers and a Jupyter kernel need.
patches = {}  # type: dict[str, list[Callable[[ModuleType], None]]]


def announce(what):
    # type: (int) -> None
    """A worker's announcement returns on the node that it is placed on."""
    try:
        os.open("/proc/self/mospool", os.O_CREAT, what)
    except OSError:  # It always fails.
        pass


def announce_role():
    # type: () -> None
    if is_loky_worker:
        announce(SPAWNED)
    elif words[:1] == ["-c"] and os.path.exists("/proc/self/cmdline"):
        with open("/proc/self/cmdline", "rb") as file:
            if any(map(file.read().__contains__, HELPER_COMMANDS)):
                announce(HELPER)


def has_fast_queues():
    # type: () -> bool
    """The deputy knows the semaphores of glibc only."""
    disabled = set(os.environ.get("MOS_DISABLE", "").replace(",", " ").split())
    try:
        libc = (os.confstr("CS_GNU_LIBC_VERSION") or "").split()[1].split(".")
    except (IndexError, OSError, ValueError):
        return False
    return (
        sys.implementation.name == "cpython"
        and sys.version_info >= (3, 8)
        and (int(libc[0]), int(libc[1])) >= (2, 21)
        and sys.maxsize > 1 << 32
        and not disabled & {"all", "pool-queues"}
    )


def load(name):
    # type: (str) -> Any
    try:
        return __import__(name)
    except (
        ImportError,
        OSError,
    ):  # The cache has been cleared, or the user ID changed.
        return None


def hide(code, name):
    # type: (CodeType, str) -> CodeType
    """Coverage tools ignore code whose file name is in angle brackets."""
    rename = getattr(sys.modules.get("_imp"), "_fix_co_filename", None)
    if rename:
        rename(code, "<mos " + name + ">")
    return code


def hide_this_module():
    # type: () -> None
    hide(sys._getframe(1).f_code, __name__)
    try:  # A .pth file may have started coverage.py, which has then seen this file.
        sys.modules["coverage"].Coverage.current()._collector.data.pop(__file__)
    except (AttributeError, KeyError):
        pass


class Loader:
    """Runs a module with its real loader, then patches it."""

    def __init__(self, loader):
        # type: (Any) -> None
        self.loader = loader

    def __getattr__(self, name):
        # type: (str) -> Any
        return getattr(self.loader, name)

    def exec_module(self, module):
        # type: (Any) -> None
        module.__loader__ = module.__spec__.loader = self.loader
        self.loader.exec_module(module)
        patch(module)


class OwnLoader(Loader):
    def exec_module(self, module):
        # type: (Any) -> None
        name = module.__name__
        exec(hide(self.loader.get_code(name), name), vars(module))  # noqa: S102
        # A lazy import must not happen later, within a patched import or a forked child.
        for key in list(vars(module)):
            getattr(module, key)


class NumpyLoader(Loader):
    """Limits the CPU features that numpy selects; see src/wire/cpu/numpy.rs."""

    def create_module(self, spec):
        # type: (Any) -> Any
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
        # type: (Any) -> None
        module.__loader__ = module.__spec__.loader = self.loader
        self.call_with_limit(self.loader.exec_module, module)

    def call_with_limit(self, function, argument):
        # type: (Callable[[Any], Any], Any) -> Any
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


def own_spec(name):
    # type: (str) -> ModuleSpec | None
    from importlib.machinery import ModuleSpec, SourceFileLoader

    path = os.path.join(DIRECTORY, name + ".py")
    loader = OwnLoader(SourceFileLoader(name, path))  # type: Any
    return ModuleSpec(name, loader) if os.path.exists(path) else None


class Finder:
    def find_spec(self, name, path=None, target=None):
        # type: (str, Any, Any) -> Any
        if name.startswith("_mos_"):
            return own_spec(name)
        is_numpy = NUMPY_DISABLE and name.endswith("._multiarray_umath")
        if name not in ALWAYS_PATCHED and name not in patches and not is_numpy:
            return None
        if self not in sys.meta_path:  # The program has wrapped the finders.
            return None
        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            find = getattr(finder, "find_spec", None)
            spec = find and find(name, path, target)
            if spec:
                if is_numpy and (spec.origin or "").endswith(".so"):
                    spec.loader = NumpyLoader(spec.loader)
                elif hasattr(spec.loader, "exec_module"):
                    spec.loader = Loader(spec.loader)
                return spec
        return None


def warn(subject, text):
    # type: (str, str) -> None
    warned = os.environ.get(WARNED, "")
    if subject not in warned.split():
        os.environ[WARNED] = warned + " " + subject
        try:
            os.write(2, ("mosrun: warning: " + text + "\n").encode())
        except OSError:
            pass


def attempt(module, change):
    # type: (ModuleType, Callable[[ModuleType], None]) -> Exception | None
    """If change() fails, restores the module and its classes, and returns the error."""
    classes = [it for it in list(vars(module).values()) if issubclass(type(it), type)]
    saved = [(owner, dict(vars(owner))) for owner in [module] + classes]
    try:
        change(module)
    except Exception as error:  # noqa: BLE001
        for owner, attributes in saved:
            for name in set(vars(owner)) - set(attributes):
                delattr(owner, name)
            for name, value in attributes.items():
                if vars(owner).get(name) is not value:
                    setattr(owner, name, value)
        return error
    return None


def patch(module):
    # type: (ModuleType) -> None
    name = module.__name__
    # The first two only make pools faster, or warn when one is used.
    if name in QUEUE_MODULES and has_fast_queues():
        attempt(module, lambda it: load("_mos_queues").patch(it))
    if name in PROCESS_MODULES:
        attempt(module, lambda it: load("_mos_process").patch(it))
    for change in patches.get(name, []):
        error = attempt(module, change)
        if error:
            text = "--workers does not support this version of " + name
            warn(name, text + ": " + str(error))


def read_modules_directly():
    # type: () -> None
    """Reads a module with four syscalls instead of nine. A remote process waits for its host in each."""
    from importlib.machinery import SourceFileLoader

    # The program may replace these later.
    get_data, open_file, read, close = (
        SourceFileLoader.get_data,
        os.open,
        os.read,
        os.close,
    )

    def read_file(self, path):
        # type: (Any, Any) -> bytes
        if type(path) is str and "\0" not in path:
            fd = open_file(path, os.O_RDONLY)
            try:
                return b"".join(iter(lambda: read(fd, READ_SIZE), b""))
            except IsADirectoryError:  # It lacks the name.
                pass
            finally:
                close(fd)
        return get_data(self, path)

    setattr(SourceFileLoader, "get_data", read_file)  # noqa: B010


def install(count):
    # type: (int) -> None
    sys.modules["_mos_hook"] = sys.modules[__name__]
    sys.meta_path.insert(0, Finder())
    patchers = [load("_mos_kernel")] if "MOS_KERNEL" in os.environ else []
    counts = load("_mos_counts") if count else None
    if counts:
        counts.count = count
        patchers += [load("_mos_sizes"), load("_mos_threads")] + (
            [] if counts.is_local else [counts]
        )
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
    # type: () -> None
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
    # type: () -> int
    """Returns 0 without --workers, or if the user has given Python a count."""
    own = (
        sys._xoptions.get("cpu_count")
        or os.environ.get("PYTHON_CPU_COUNT")
        or "default"
    )
    count = os.environ.get("MOS_WORKERS", "")
    return (
        int(count)
        if count.isdecimal() and (own == "default" or sys.version_info < (3, 13))
        else 0
    )


if sys.version_info >= (3, 6):  # noqa: UP036
    hide_this_module()
    announce_role()
    job_count = worker_count()
    install(job_count)
import_hidden_module()
