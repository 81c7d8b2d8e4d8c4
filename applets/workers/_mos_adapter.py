"""What the supervisor needs of a pool, and checks of the internals that adapters rely on."""

from __future__ import annotations

import select
import sys
from operator import attrgetter

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import CodeType, ModuleType
    from typing import Any

# What the supervisor and its workers use, in the modules of multiprocessing.
COMMON = {
    "connection": {"Connection": "_handle", "Connection._recv": "read"},
    "process": {
        "BaseProcess": "_Popen _args _identity _name _parent_pid _start_method _target",
        "BaseProcess._bootstrap": "(self parent_sentinel)",
    },
    "queues": {
        "Queue": "_reader _rlock _sem",
        "SimpleQueue": "_reader _rlock _wlock _writer",
    },
}


class Adapter:
    """It must not refer to its pool, which ends when the program drops it."""

    # The pool's queues.
    tasks: Any
    results: Any
    has_initializer: bool
    # It replaces workers by itself, so that tasks cannot rely on their state.
    recycles: bool
    # Any worker may exit when it is idle, whatever the program has asked for.
    has_transient_workers = False

    def workers(self) -> list[Any]:
        raise NotImplementedError

    def starts_at_once(self, method: str) -> bool:
        """Whether the program may rely on what its workers inherit."""
        return True

    def starts_all(self, method: str) -> bool:
        """Otherwise it starts workers only for tasks."""
        return self.starts_at_once(method)

    def reads_last_results(self) -> bool:
        """Whether a pool that is ending would wait for the rest of a message."""
        return False

    def on_task_taken(self) -> None:
        """The broker has read a task from the queue, and still holds its lock."""


def has_green_threads() -> bool:
    """The broker and the template block in syscalls. eventlet removes poll()."""
    libraries = {"eventlet", "gevent.monkey"} & sys.modules.keys()
    return bool(libraries) or not hasattr(select, "poll")


def import_module(name: str) -> Any:
    __import__(name)
    return sys.modules[name]


def sibling(process: object, name: str) -> Any:
    """A module such as ".spawn" of multiprocessing, or of multiprocess if the process belongs to that."""
    base = next(it for it in type(process).__mro__ if it.__name__ == "BaseProcess")
    return import_module(base.__module__.split(".")[0] + name)


def code_of(function: Any) -> CodeType | None:
    function = getattr(function, "__func__", function)
    while hasattr(function, "__wrapped__"):
        function = function.__wrapped__
    return getattr(function, "__code__", None)


def names_in(owner: Any) -> set[str]:
    """The attributes, globals and variables that a class or function defines or uses."""
    classes = getattr(owner, "__mro__", ())
    members = [name for cls in classes for name in vars(cls)]
    functions = [owner, *(it for cls in classes for it in vars(cls).values())]
    codes = filter(None, map(code_of, functions))
    return {*members, *(name for it in codes for name in it.co_names + it.co_varnames)}


def require(module: ModuleType, needed: dict[str, str]) -> None:
    """Raises an error unless each class or function has these names.

    In parentheses, they are its first parameters.
    """
    for path, names in needed.items():
        owner = attrgetter(path)(module)
        wanted, code = names.strip("()").split(), code_of(owner)
        if names.startswith("("):
            if not code or list(code.co_varnames[: len(wanted)]) != wanted:
                raise TypeError(f"the parameters of {path} have changed")
        elif missing := set(wanted) - names_in(owner):
            raise TypeError(f"{path} has no {min(missing)}")


def require_common(package: str) -> None:
    for name, needed in COMMON.items():
        require(import_module(f"{package}.{name}"), needed)
