"""Saves what a worker gets when it starts, for its replacement or for its own delayed start."""

from __future__ import annotations

import _thread
import os
import pickle
import stat
import sys
from contextlib import contextmanager, suppress
from io import BytesIO
from weakref import ref

from _mos_adapter import import_module, sibling
from _mos_messages import Kept
from _mos_warden import hook

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator
    from typing import Any

# Larger arguments are kept in a file.
MAX_KEPT = 1 << 20
# What these classes of multiprocessing refer to ends with the last reference, even if a pickle names it.
SHARED = {"BaseProxy", "BufferWrapper", "SemLock"}
# The position of the environment among the arguments of _posixsubprocess.fork_exec.
ENVIRONMENT_ARGUMENT = 5
# This variable tells a late worker that it has been executed with its saved environment.
HAS_SAVED_ENTRIES = b"MOS_SAVED_ENVIRONMENT"
# The names of added variables may take this many bytes of the pipe to a late worker.
MAX_ADDED_NAMES = 4096
# In a worker, the fds that it has been given.
received: list[Any] = []
# spawning.entries is the environment of the worker that this thread is about to spawn.
spawning = _thread._local()


def c_environment() -> list[bytes]:
    """Unlike os.environ, these entries include what was set through the C library."""
    with suppress(Exception):  # An audit hook may refuse ctypes with any error.
        ctypes = hook.standard("ctypes")
        array = ctypes.POINTER(ctypes.c_char_p).in_dll(ctypes.CDLL(None), "environ")
        # No other thread of Python runs while the list is made.
        return list(iter(iter(array).__next__, None))
    if sys.implementation.name != "cpython" or sys.version_info < (3, 9):
        return [b"=".join(it) for it in os.environb.items()]
    # A further instance of this module reads the environment again, but is slow to make and to free.
    importer = hook.bootstrap.BuiltinImporter
    posix = importer.create_module(importer.find_spec("posix"))
    importer.exec_module(posix)
    return [b"=".join(it) for it in posix.environ.items()]


def spawn_entries() -> list[bytes]:
    """The environment with which a worker would be spawned now."""
    entries = c_environment()
    if sizes := sys.modules.get("_mos_sizes"):
        paths = (
            it.partition(b"=")[2] for it in entries if it.startswith(b"PYTHONPATH=")
        )
        for name, value in sizes.hook_variables(os.fsdecode(next(paths, b""))).items():
            prefix = os.fsencode(name + "=")
            entries = [it for it in entries if not it.startswith(prefix)]
            entries.append(prefix + os.fsencode(value))
    return entries


def patch_fork_exec() -> None:
    """multiprocessing has no way to give a spawned process an environment."""
    module = hook.standard("_posixsubprocess")
    original = module.fork_exec

    def fork_exec_with_entries(*args: Any, **kwargs: Any) -> Any:
        entries = getattr(spawning, "entries", None)
        inherits = args[ENVIRONMENT_ARGUMENT : ENVIRONMENT_ARGUMENT + 1] == (None,)
        # Pickling the worker's arguments may run other commands.
        if (
            entries
            and inherits
            and "--multiprocessing-fork" in map(os.fsdecode, args[0] or ())
        ):
            args = (
                *args[:ENVIRONMENT_ARGUMENT],
                [*entries, HAS_SAVED_ENTRIES + b"=1"],
                *args[ENVIRONMENT_ARGUMENT + 1 :],
            )
        return original(*args, **kwargs)

    if getattr(original, "__name__", "") != fork_exec_with_entries.__name__:
        module.fork_exec = fork_exec_with_entries


@contextmanager
def spawn_with(environment: Environment | None) -> Iterator[None]:
    """Within the block, this thread executes workers with the entries of the environment.

    Startup code and the dynamic linker read variables before the worker could restore them.
    """
    spawning.entries = environment.entries if environment else None
    if spawning.entries:
        patch_fork_exec()
    try:
        yield
    finally:
        spawning.entries = None


def current_variables() -> dict[str, str]:
    # Another thread may remove a variable meanwhile.
    values = {name: os.environ.get(name) for name in list(os.environ)}
    return {name: value for name, value in values.items() if value is not None}


def overwritten_variables() -> dict[str, str]:
    """The initial values of the variables that the program has since replaced or removed."""
    entries = []
    with suppress(OSError), open("/proc/self/environ", "rb") as file:
        entries = file.read().split(b"\0")[:-1]
    # A process title may have taken their place.
    if not all(b"=" in it[1:] for it in entries):
        return {}
    pairs = (os.fsdecode(it).partition("=") for it in reversed(entries))
    initial = {name: value for name, _, value in pairs if name}
    # The hook changes its own variables, and those whose number of threads it has limited.
    return {
        name: value
        for name, value in initial.items()
        if os.environ.get(name) != value
        and not name.startswith("MOS_")
        and f"MOS_REQUESTED_{name}" not in initial
    }


class Environment:
    """What a worker that is started now inherits, apart from memory and fds."""

    def __init__(self, method: str) -> None:
        self.path, self.argv, self.directory = sys.path[:], sys.argv[:], "."
        with suppress(OSError):
            self.directory = os.getcwd()
        # A spawned worker is executed with the entries. A fork server has its own variables.
        self.entries = spawn_entries() if method == "spawn" else None
        self.variables = None if method == "forkserver" else current_variables()
        # In a spawned worker, the saved values of the variables that have changed since. None means unset.
        self.changed: dict[str, str | None] = {}
        # In a spawned worker, the names of all saved variables, if too many were added to be listed in `changed`.
        self.saved_names: set[str] | None = None

    def __getstate__(self) -> dict[str, Any]:
        """A spawned worker is sent only the variables that have changed.

        The library would block on a full pipe if the worker died before it had read a large state.
        """
        if self.entries is None or self.variables is None:
            return vars(self)
        saved, later = self.variables, current_variables()
        names = {it for it in {*saved, *later} if saved.get(it) != later.get(it)}
        entries = set(self.entries).symmetric_difference(spawn_entries())
        names.update(os.fsdecode(it.partition(b"=")[0]) for it in entries)
        state = dict(vars(self), entries=None, variables=None)
        if len(pickle.dumps(names - saved.keys())) > MAX_ADDED_NAMES:
            names.intersection_update(saved)
            state["saved_names"] = set(saved)
        state["changed"] = {name: saved.get(name) for name in names if name}
        return state

    def undo_changes(self) -> None:
        """Keeps the variables that the worker's launcher has set, or that its startup code has added.

        With `saved_names`, those cannot be told from the variables that the parent has added.
        """
        if self.saved_names is not None:
            self.changed.update(dict.fromkeys(os.environ.keys() - self.saved_names))
        initial = overwritten_variables() if self.changed else {}
        # Startup code may have derived these from a changed variable.
        if names := sorted(initial.keys() - self.changed.keys()):
            text = f"a worker has started late, so that its startup code's change of {names[0]} is undone"
            hook.warn("startup", text)
        for name, value in {**initial, **self.changed}.items():
            if value is None:
                os.environ.pop(name, None)
            else:
                os.environ[name] = value

    def restore(self, own: Collection[str] = ()) -> None:
        """Call in a later worker. Its pool has set the `own` variables for it."""
        sys.path[:], sys.argv[:] = self.path, self.argv
        try:
            os.chdir(self.directory)
        except FileNotFoundError:  # The earlier worker would be in a removed directory.
            os.chdir(hook.standard("tempfile").mkdtemp())
            os.rmdir(os.getcwd())
        # The program may have its own way to execute workers.
        if not os.environb.pop(HAS_SAVED_ENTRIES, None):
            self.undo_changes()
        if self.variables is not None:
            kept = {it: os.environ[it] for it in own if it in os.environ}
            for name in os.environ.keys() - self.variables.keys():
                del os.environ[name]
            changed = {
                k: it for k, it in self.variables.items() if os.environ.get(k) != it
            }
            os.environ.update(changed, **kept)


class Fd(int):
    """An index of those."""

    def detach(self) -> Any:
        return received[self].detach()


def unpickle(queues: Any, data: bytes, fds: list[Any], rest: Any) -> tuple[Any, ...]:
    received[:] = fds
    return (*queues, *pickle.loads(data), *rest)


def identity(fd: int) -> tuple[int, int, int]:
    status = os.fstat(fd)
    return stat.S_IFMT(status.st_mode), status.st_dev, status.st_ino


class Snapshot:
    """A pickled initializer and its arguments. While they are pickled, it stands in for a Popen."""

    DupFd = Fd

    def __init__(self, source: Source) -> None:
        self.fds: list[int] = []
        source.context.set_spawning_popen(self)
        try:
            data, self.shared = source.dump()
        finally:
            source.context.set_spawning_popen(None)
        self.kept: Kept = source.keep(memoryview(bytes(data)))
        self.files = {fd: identity(fd) for fd in self.fds}
        # The program may close its copy of a pipe or socket once its workers have theirs.
        self.can_wait = all(it[0] == stat.S_IFREG for it in self.files.values())

    def duplicate_for_child(self, fd: int) -> int:
        self.fds.append(fd)
        return len(self.fds) - 1


class Arguments:
    """Unpickles as a worker's arguments, with the initializer and its arguments from a snapshot."""

    def __init__(self, process: Any, snapshot: Snapshot) -> None:
        self.reduction = sibling(process, ".reduction")
        self.args, self.snapshot = process._args, snapshot

    def __reduce__(self) -> tuple[Any, ...]:
        fds = [self.reduction.DupFd(it) for it in self.snapshot.fds]
        data = self.snapshot.kept.load().obj
        return unpickle, (self.args[:2], data, fds, self.args[4:])


class StartState:
    """What one worker gets, apart from the memory and fds that a fork copies."""

    def __init__(self, source: Source, environment: Environment) -> None:
        self.environment = environment
        is_pickled = source.method != "fork" and source.startup[0] is not None
        self.snapshot = Snapshot(source) if is_pickled else None
        self.streams = {}
        for fd in (1, 2) if source.method == "spawn" else ():
            with suppress(OSError):
                self.streams[fd] = identity(fd)

    def check_files(self, with_streams: bool) -> None:
        files = dict(self.streams if with_streams else {})
        files.update(self.snapshot.files if self.snapshot else {})
        if any(identity(fd) != known for fd, known in files.items()):
            raise OSError("the program has replaced an fd that its workers inherit")


class Source:
    """Pickles the initializer and its arguments as the pool's start method does.

    Pickling may have effects, so it happens once for each worker, and the worker is sent those bytes.
    """

    def __init__(self, process: Any, method: str) -> None:
        self.method, self.startup = method, process._args[2:4]
        self.context = sibling(process, ".context")
        self.pickler = sibling(process, ".reduction").ForkingPickler
        self.dumps: Callable[[object], bytes] | None = None
        if method.startswith("loky"):
            base = next(
                it for it in type(process).__mro__ if it.__name__ == "LokyProcess"
            )
            package = base.__module__.rpartition(".")[0]
            self.dumps = import_module(package + ".reduction").dumps
        self.last: Callable[[], Kept | None] = lambda: None

    def dump(self) -> tuple[bytes, list[object]]:
        """Also returns the objects in the data that must outlive it."""
        if self.dumps:
            return self.dumps(self.startup), []
        buffer = BytesIO()
        pickler = self.pickler(buffer, None)
        override = getattr(pickler, "reducer_override", None)
        shared: list[object] = []
        is_shared: dict[int, bool] = {}

        def collect(item: object) -> object:
            kind = type(item)
            if id(kind) not in is_shared:
                is_shared[id(kind)] = any(it.__name__ in SHARED for it in kind.__mro__)
            if is_shared[id(kind)]:
                shared.append(item)
            return override(item) if override else NotImplemented

        pickler.reducer_override = collect
        pickler.dump(self.startup)
        return buffer.getvalue(), shared

    def keep(self, data: memoryview) -> Kept:
        """Usually all workers get the same bytes, and share one copy."""
        kept = self.last()
        if kept and kept.size == len(data) and kept.load().obj == data.obj:
            return kept
        kept = Kept(data)
        if len(data) > MAX_KEPT:
            kept.move_to_file()
            kept = kept if kept.file else Kept(data)
        self.last = ref(kept)
        return kept
