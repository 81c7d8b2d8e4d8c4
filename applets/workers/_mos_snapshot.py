"""Gives a late worker the arguments and environment of an earlier one, without a template."""

from __future__ import annotations

import os
import pickle
import stat
import sys
from contextlib import suppress

from _mos_adapter import sibling
from _mos_messages import Kept
from _mos_warden import hook

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Collection
    from typing import Any

# Larger arguments are kept in a file.
MAX_KEPT = 1 << 20
# A worker gets both ends of the pool's two queues.
QUEUE_FDS = 4
# In a late worker, the fds that it has been given.
received: list[Any] = []


class Environment:
    """What a worker that is started now inherits, apart from memory and fds."""

    def __init__(self, method: str) -> None:
        self.path, self.argv, self.directory = sys.path[:], sys.argv[:], "."
        with suppress(OSError):
            self.directory = os.getcwd()
        # A fork server has its own.
        self.variables = dict(os.environ) if method != "forkserver" else None

    def restore(self, own: Collection[str] = ()) -> None:
        """Call in a later worker. Its pool has set the `own` variables for it."""
        sys.path[:], sys.argv[:] = self.path, self.argv
        try:
            os.chdir(self.directory)
        except FileNotFoundError:  # The earlier worker would be in a removed directory.
            os.chdir(hook.standard("tempfile").mkdtemp())
            os.rmdir(os.getcwd())
        if self.variables is not None:
            kept = {it: os.environ[it] for it in own if it in os.environ}
            os.environ.clear()
            os.environ.update(self.variables, **kept)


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
    """For a Pool that does not fork. While it pickles the arguments, it stands in for a Popen. It unpickles as them."""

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

    def start(self, process: Any, start: Any, is_late: bool) -> None:
        if is_late:
            if any(identity(fd) != known for fd, known in self.files.items()):
                raise OSError("the program has replaced an fd that its workers inherit")
            process._args = self
        start(process)
