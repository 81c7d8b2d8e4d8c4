"""Starts late workers of a Pool that spawns them, with the arguments and environment of the first ones."""

from __future__ import annotations

import os
import pickle
import stat

from _mos_adapter import sibling
from _mos_messages import Kept
from _mos_process import starting

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

# Larger arguments are kept in a file.
MAX_KEPT = 1 << 20
# A worker gets both ends of the pool's two queues.
QUEUE_FDS = 4
# In a late worker, the fds that it has been given.
received: list[Any] = []


class Fd(int):
    """An index of those."""

    def detach(self) -> Any:
        return received[self].detach()


def unpickle(data: bytes, fds: list[Any]) -> Any:
    received[:] = fds
    return pickle.loads(data)


def identity(fd: int) -> tuple[int, int, int]:
    status = os.fstat(fd)
    return stat.S_IFMT(status.st_mode), status.st_dev, status.st_ino


class Snapshot:
    """While it pickles the arguments, it stands in for a Popen. It unpickles as them."""

    DupFd = Fd

    def __init__(self, process: Any, method: str) -> None:
        self.reduction = sibling(process, ".reduction")
        self.fds: list[int] = []
        context = sibling(process, ".context")
        context.set_spawning_popen(self)
        try:
            data = self.reduction.ForkingPickler.dumps(process._args)
        finally:
            context.set_spawning_popen(None)
        self.arguments = Kept(data if len(data) > MAX_KEPT else memoryview(bytes(data)))
        if len(data) > MAX_KEPT:
            self.arguments.move_to_file()
            if not self.arguments.file:
                raise OSError("the disk is full")
        self.release = self.arguments.close
        self.preparation = sibling(process, ".spawn").get_preparation_data("")
        del self.preparation["name"]
        if method == "spawn":
            self.preparation["mos_environ"] = dict(os.environ)
        inherited = [1, 2] if method == "spawn" else []
        self.files = {fd: identity(fd) for fd in self.fds + inherited}
        # The program may close its copy of a pipe or socket once its workers have theirs.
        kinds = [self.files[fd][0] for fd in self.fds]
        self.can_wait = len(kinds) - kinds.count(stat.S_IFREG) <= QUEUE_FDS

    def duplicate_for_child(self, fd: int) -> int:
        self.fds.append(fd)
        return len(self.fds) - 1

    def __reduce__(self) -> tuple[Any, ...]:
        fds = [self.reduction.DupFd(it) for it in self.fds]
        return unpickle, (bytes(self.arguments.load()), fds)

    def start(
        self, process: Any, start: Callable[[Any], object], is_late: bool
    ) -> None:
        if is_late:
            if any(identity(fd) != known for fd, known in self.files.items()):
                raise OSError("the program has replaced an fd that its workers inherit")
            process._args = self
            starting.data = {**self.preparation, **starting.data}
        start(process)
