"""Tells a worker's host where its tasks begin and end, and finds output that the host cannot see yet."""

import _thread
import atexit
import builtins
import functools
import io
import os
import stat
import sys
from contextlib import suppress
from weakref import WeakSet, finalize, ref

import _mos_warden as warden
from _mos_warden import hook, tell_host

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

retries_all = os.environ.get("MOS_RETRY_TASKS") == "all"
STANDARD_LIBRARY = os.path.dirname(os.__file__) + "/"
# What a worker does for itself, rather than for a task: a module, a class if any, and a function.
HOUSEKEEPING = [
    ("_frozen_importlib_external", "SourceFileLoader", "set_data"),
    ("ctypes.util", "", "find_library"),
    ("joblib._memmapping_reducer", "", "_log_and_unlink"),
    ("warnings", "", "_showwarnmsg_impl"),
]
# The exit handlers and finalizers of these only release resources.
CLEANING_PACKAGES = (
    "PIL",
    "certifi",
    "h5py",
    "joblib",
    "llvmlite",
    "loky",
    "matplotlib",
    "multiprocess",
    "multiprocessing",
    "numba",
    "pyarrow",
    "tempfile",
    "weakref",
)

# The process that is being watched. A fork inherits the patches, but not the watch.
watched_pid = 0
paused: "set[int]" = set()
unpatched = list(HOUSEKEEPING)
has_exit_handler = False
weak_finalizers: "set[Any]" = set()
written_files: "WeakSet[Any]" = WeakSet()
# The process that has opened them, and those of which the warden knows.
tracking_pid = 0
declared_files: "list[ref[Any]]" = []
# The names of the modules that are not installed, and were imported here.
own_modules = {"__mp_main__"}
# By id, the program's own objects that are standard streams, and whether this process may have written to each.
own_streams: "dict[int, bool]" = {}


def pause() -> None:
    """Until resume(), what this thread does is not an effect."""
    # A warning would take the task's unfinished line with it.
    if type(sys.stderr) is io.TextIOWrapper:
        with suppress(OSError, ValueError):
            sys.stderr.flush()
    paused.add(_thread.get_ident())
    tell_host(warden.PAUSE)


def resume() -> None:
    tell_host(warden.RESUME)
    paused.discard(_thread.get_ident())
    patch_housekeeping()


def on_module_start(_: object, module: object = None) -> bool:
    """Returns whether an installed module is being imported, and notes the other modules.

    A reload is not an import: a task may use one for its effects.
    """
    path = str(getattr(module, "__file__", ""))
    is_import = getattr(getattr(module, "__spec__", None), "_initializing", False)
    is_installed = "-packages/" in path or path.startswith(STANDARD_LIBRARY)
    if not is_installed:
        own_modules.add(getattr(module, "__name__", ""))
    return is_import and is_installed


def unwatched(
    function: "Callable[..., Any]", applies: "Callable[..., bool] | None" = None
) -> "Callable[..., Any]":
    def call(*args: object, **kwargs: object) -> object:
        thread = _thread.get_ident()
        if applies and not applies(*args) or not watched_pid or thread in paused:
            return function(*args, **kwargs)
        pause()
        try:
            return function(*args, **kwargs)
        finally:
            resume()

    # Warnings and tracebacks skip the frames of the import system.
    call.__code__ = call.__code__.replace(
        co_filename="<frozen importlib._bootstrap_external>"
    )
    return functools.wraps(function)(call)


def patch_housekeeping() -> None:
    global unpatched
    missing = []
    for module, cls, name in unpatched:
        owner = (
            getattr(sys.modules.get(module), cls, None)
            if cls
            else sys.modules.get(module)
        )
        if hasattr(owner, name):
            setattr(owner, name, unwatched(getattr(owner, name)))
        else:
            missing.append((module, cls, name))
    unpatched = missing


def may_write(handler: object) -> bool:
    module = str(getattr(handler, "__module__", ""))
    # has_buffered_records() covers logging.shutdown().
    # In Python 3.8, concurrent.futures.process awaits only its workers, and the warden looks for children.
    is_covered = module in ("logging", "concurrent.futures.process")
    return not is_covered and module.split(".")[0] not in CLEANING_PACKAGES


def is_relevant(handler: object) -> bool:
    """Whether a new exit handler may write what tasks have left. --retry-tasks trusts installed packages."""
    return may_write(handler) and not (retries_all and _thread.get_ident() in paused)


@functools.lru_cache(None)
def patch_once() -> None:
    # Every worker imports the packages that it needs, so their effects do not belong to a task.
    loader = hook.external.SourceFileLoader
    loader.exec_module = unwatched(loader.exec_module, on_module_start)
    register: Any = atexit.register
    init: Any = finalize.__init__

    def init_and_note(*args: "Any", **kwargs: object) -> None:
        init(*args, **kwargs)
        if watched_pid and any(map(is_relevant, args[2:3])):
            weak_finalizers.add(args[0])

    @functools.wraps(register)
    def register_and_note(*args: "Any", **kwargs: object) -> object:
        global has_exit_handler
        has_exit_handler |= any(map(is_relevant, args[:1]))
        return register(*args, **kwargs)

    vars(atexit)["register"] = register_and_note
    setattr(finalize, "__init__", init_and_note)  # noqa: B010
    patch_housekeeping()
    if retries_all:
        track_files()


def watch_start(is_exempt: bool) -> None:
    """Call before any of the program's code runs in a worker."""
    global watched_pid
    if watched_pid != os.getpid():
        watched_pid = os.getpid()
        paused.clear()
        weak_finalizers.clear()
        own_streams.clear()
        patch_once()
        tell_host(warden.BEGIN_EXEMPT if is_exempt else warden.BEGIN)


def stop_watching() -> None:
    global watched_pid
    watched_pid = 0
    tell_host(warden.STOP)


def track_files() -> None:
    """Under --retry-tasks, a file in append mode may stay open from one task to the next."""
    global tracking_pid
    import _mos_counts

    def open_and_note(
        original: "Callable[..., Any]", *args: object, **kwargs: object
    ) -> object:
        file = original(*args, **kwargs)
        if file.writable() and file.name not in (1, 2, os.devnull):
            written_files.add(file)
        return file

    if not tracking_pid:
        _mos_counts.replace(io, "open", open_and_note)
        vars(builtins)["open"] = io.open
    if tracking_pid != os.getpid():
        tracking_pid = os.getpid()
        written_files.clear()
        declared_files.clear()


def declare_files(is_forced: bool = False) -> "list[Any]":
    """Returns the tracked files that are open. The warden refuses a worker that has more in append mode."""
    files = [it for it in written_files if not it.closed] if written_files else []
    if is_forced or list(map(ref, files)) != declared_files:
        statuses = {it.fileno(): os.fstat(it.fileno()) for it in files}.values()
        count = sum(stat.S_ISREG(it.st_mode) and it.st_nlink > 0 for it in statuses)
        warden.about_worker(os.getpid(), warden.FLUSHES, count)
        declared_files[:] = map(ref, files)
    return files


@functools.lru_cache(None)
def libc() -> "Any":
    return hook.standard("ctypes").CDLL(None)


def has_buffered_records() -> bool:
    """A MemoryHandler may write them at exit, and need not have a file until then."""
    handlers = sys.modules.get("logging.handlers")
    return handlers is not None and any(
        isinstance(it, handlers.BufferingHandler) and it.buffer
        for it in [weak() for weak in list(handlers.logging._handlerList)]
    )


def other_standard_streams() -> "list[Any]":
    """The further buffers for standard output and error in the globals of the program's own modules."""
    modules = [sys.modules.get(it) for it in list(own_modules)]
    values = [it for module in modules if module for it in list(vars(module).values())]
    streams = []
    for value in values:
        if type(value) in (io.TextIOWrapper, io.BufferedWriter):
            with suppress(OSError, ValueError):  # It has no fd, or is closed.
                streams += [value] if value.fileno() in (1, 2) else []
    return streams


class WriteLookup:
    """The `write` of a stream's class. It notes the stream, and returns what the lookup does without it.

    So the stream keeps its attributes, a proxy may change its target, and write() sees its real caller.
    """

    def __init__(self, cls: "Any") -> None:
        self.cls, self.own = cls, vars(cls).get("write")

    def __get__(self, stream: object, cls: "Any" = None) -> object:
        if id(stream) in own_streams:
            own_streams[id(stream)] = True
        if self.own is None:  # After an AttributeError, Python tries __getattr__().
            owner: Any = cls if stream is None else stream
            inherited: Any = super(self.cls, owner)
            return inherited.write
        bind = getattr(type(self.own), "__get__", None)
        return bind(self.own, stream, cls) if bind else self.own


def has_lookup(stream: object) -> bool:
    return isinstance(vars(type(stream)).get("write"), WriteLookup)


def watch_stream(stream: "Any") -> None:
    """A stream that cannot be watched counts as written."""
    cls = type(stream)
    writes = [vars(it)["write"] for it in cls.__mro__ if "write" in vars(it)]
    own_streams[id(stream)] = False
    with suppress(Exception):
        if not has_lookup(stream) and not (writes and hasattr(writes[0], "__set__")):
            type.__setattr__(cls, "write", WriteLookup(cls))
        stream.write  # noqa: B018
    own_streams[id(stream)] = not own_streams[id(stream)]


def watch_streams() -> None:
    """Call before a task. The flush() of a class of the program may do anything, or nothing."""
    for stream in sys.stdout, sys.stderr:
        if type(stream) is not io.TextIOWrapper and id(stream) not in own_streams:
            watch_stream(stream)


def flush_stream(stream: "Any") -> bool:
    """A forked worker flushes sys.stdout and sys.stderr at its exit, and its parent has before the fork."""
    if stream is None or own_streams.get(id(stream)) is False and has_lookup(stream):
        return True
    if not isinstance(stream, io.IOBase):
        return False
    stream.flush()
    return True


def flush_output(util: "Any", is_forked: bool) -> bool:
    """Call after a task. Returns False if some of its output may still be in this process."""
    try:
        files = declare_files()
        # A new worker would truncate any other file, and a binary one may have a compressor before it.
        if any(it.mode not in ("a", "at", "a+") for it in files):
            return False
        if has_buffered_records() or not all(
            map(flush_stream, [sys.stdout, sys.stderr])
        ):
            return False
        # A forked worker never flushes these, and they may hold its parent's output.
        if not is_forked:
            files += filter(None, [sys.__stdout__, *other_standard_streams()])
            libc().fflush(None)
        for file in files:
            file.flush()
        callbacks = [it._callback for it in list(util._finalizer_registry.values())]
    except Exception:  # noqa: BLE001
        return False
    weak_finalizers.difference_update(
        [it for it in list(weak_finalizers) if not it.alive]
    )
    return not (has_exit_handler or weak_finalizers or any(map(may_write, callbacks)))
