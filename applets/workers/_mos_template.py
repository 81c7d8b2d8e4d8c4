"""Starts workers later, as if they had been started with their pool.

A worker inherits globals, fds, the environment and the working directory, all of which the program may
change once it has its pool. A template is a fork of the program at that time, which starts the later
workers as its own children and reports their exit codes.
"""

import os
import sys
from contextlib import suppress
from importlib import import_module
from weakref import WeakSet

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

SIGKILL, SIGTERM = 9, 15
# The exit code of a worker whose template has been killed, as with a fork server.
UNKNOWN_EXIT = 255
# The workers of a pool differ only in these.
OWN_ATTRIBUTES = "_identity", "_mos_first_pid", "_mos_policy", "_name"
# Connections that a forked child closes, so that their peers see when this process ends.
private: "WeakSet[Any]" = WeakSet()


def close(file: "Any") -> None:
    """Connection.close() forgets the fd last, so that a fork in another thread could close it again."""
    if getattr(file, "_handle", None) is None:
        file.close()
    else:
        fd, file._handle = file._handle, None
        os.close(fd)


def close_private() -> None:
    for file in list(private):
        with suppress(OSError):
            close(file)


def as_socket(connection: "Any") -> "Any":
    """A default timeout for sockets must not leave the connection nonblocking."""
    import socket

    duplicate = socket.socket(fileno=os.dup(connection.fileno()))
    duplicate.setblocking(True)
    return duplicate


def sibling(process: "Any", name: str) -> "Any":
    """A module of multiprocessing, or of multiprocess if the process belongs to that."""
    base = next(it for it in type(process).__mro__ if it.__name__ == "BaseProcess")
    return import_module(base.__module__.split(".")[0] + "." + name)


def clone(process: "Any") -> "Any":
    """Copies a process that has not been started. The hook starts a clone unchanged."""
    other = object.__new__(type(process))
    vars(other).update(vars(process), _parent_pid=os.getpid(), _mos_is_clone=True)
    vars(other).pop("_Popen", None)
    return other


def start_clone(process: "Any", **attributes: object) -> "Any":
    """Returns the Popen. The clone is not among active_children()."""
    other = clone(process)
    vars(other).update(attributes)
    other.start()
    sibling(process, "process")._children.discard(other)
    return other._popen


class Popen:
    """What multiprocessing needs of a worker that is a template's child."""

    def __init__(self, template: "Template", pid: int, status: "Any") -> None:
        self.template, self.pid, self.status = template, pid, status
        self.sentinel: int = status.fileno()
        self.returncode: int | None = None

    def wait(self, timeout: "float | None" = None) -> "int | None":
        if self.returncode is None and self.status.poll(timeout):
            with self.template.lock:
                if self.returncode is None:
                    try:
                        self.returncode = self.status.recv()
                    except EOFError:
                        self.kill()
                        self.returncode = UNKNOWN_EXIT
                    self.template.release()
        return self.returncode

    def poll(self) -> "int | None":
        return self.wait(0)

    def kill(self, signal: int = SIGKILL) -> None:
        try:
            if self.returncode is None:
                os.kill(self.pid, signal)
        except ProcessLookupError:
            pass

    def terminate(self) -> None:
        self.kill(SIGTERM)

    def close(self) -> None:
        self.status.close()


class Template:
    def __init__(self, process: "Any") -> None:
        """process is a worker that is about to be started."""
        from threading import RLock

        self.lock, self.connections = RLock(), sibling(process, "connection")
        self.reduction = sibling(process, "reduction")
        # Its owner, and its running workers.
        self.users = 1
        self.socket, far_end = self.connections.Pipe()
        private.add(self.socket)
        with far_end:
            prepare_to_fork(process)
            self.pid = os.fork()
            if not self.pid:
                try:
                    self.socket = far_end
                    self.serve(process)
                finally:
                    os._exit(0)

    def start(self, process: "Any", channel: "Any" = None) -> Popen:
        """Starts a worker with the name of this process. Raises OSError if that fails."""
        status, writer = self.connections.Pipe(False)
        private.add(writer)
        with self.lock, writer:
            ends = [writer, channel] if channel else [writer]
            attributes = {it: vars(process).get(it) for it in OWN_ATTRIBUTES}
            self.socket.send((attributes, len(ends)))
            with as_socket(self.socket) as socket:
                self.reduction.sendfds(socket, [it.fileno() for it in ends])
            try:
                reply = self.socket.recv()
            except EOFError:
                reply = "the process that starts workers has ended"
            if not isinstance(reply, int):
                raise OSError(reply)
            self.users += 1
        return Popen(self, reply, status)

    def release(self) -> None:
        """The template exits once its owner has called this, and its workers have been joined."""
        with self.lock:
            self.users -= 1
            if not self.users:
                close(self.socket)
                try:
                    if not os.waitpid(self.pid, os.WNOHANG)[0]:
                        os.kill(self.pid, SIGKILL)
                        os.waitpid(self.pid, 0)
                except OSError:  # The program has reaped it.
                    pass

    def serve(self, process: "Any") -> None:
        import gc

        # Finalizers and signal handlers are for the program and its workers.
        collects = gc.isenabled()
        gc.disable()
        process._mos_template = (
            os.getpid(),
            process._parent_pid,
            collects,
            block_signals(),
        )
        private.add(self.socket)
        become_starter(process)
        workers: dict[int, tuple[Any, Any]] = {}
        while True:
            for ready in self.connections.wait([self.socket, *workers]):
                if ready is self.socket:
                    self.start_requested(process, workers)
                    continue
                popen, status = workers.pop(ready)
                try:
                    with status:
                        status.send(popen.wait())
                except OSError:  # Nobody waits for it.
                    pass

    def start_requested(
        self, process: "Any", workers: "dict[int, tuple[Any, Any]]"
    ) -> None:
        attributes, count = self.socket.recv()
        with as_socket(self.socket) as socket:
            fds = self.reduction.recvfds(socket, count)
        for fd in fds:
            os.set_inheritable(fd, False)
        status, channel, *_ = *map(self.connections.Connection, fds), None
        private.add(status)
        try:
            popen = start_clone(process, _mos_channel=channel, **attributes)
        except Exception as error:  # noqa: BLE001
            self.socket.send(str(error))
        else:
            workers[popen.sentinel] = popen, status
            self.socket.send(popen.pid)
        if channel:
            channel.close()


def block_signals() -> "list[int]":
    """Returns the previous mask."""
    import signal

    return list(signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals()))


def prepare_to_fork(process: "Any") -> None:
    hook = sys.modules["_mos_hook"]
    hook.announce(hook.PARENT)
    sibling(process, "util")._flush_std_streams()
    if start_method(process) == "forkserver":
        sibling(process, "forkserver").ensure_running()


def start_method(process: "Any") -> str:
    default = sibling(process, "context")._default_context
    return str(getattr(process, "_start_method", None) or default.get_start_method())


def become_starter(process: "Any") -> None:
    """The program's children are not this process's, so it must not poll them."""
    sibling(process, "process")._children = set()
    if start_method(process) == "forkserver":
        sibling(process, "forkserver")._forkserver.ensure_running = lambda: None
    hook = sys.modules["_mos_hook"]
    hook.announce(hook.HELPER)


def restore(process: "Any") -> None:
    """Call in a template's worker, to undo what it has inherited from the template."""
    import gc
    import signal

    template, parent, collects, mask = process._mos_template
    if collects:
        gc.enable()
    signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    # Workers watch and signal the process of their pool.
    process._parent_pid, getppid = parent, os.getppid
    os.getppid = lambda: parent if getppid() == template else getppid()


os.register_at_fork(after_in_child=close_private)
