"""Starts late workers of a pool that forks, as if they had been started with an earlier one.

A worker inherits globals, fds, the environment and the working directory, all of which the program may
change once it has its pool. A template is a copy of a worker from before it has run anything.
The first workers share one, and a replaceable worker that is forked later has its own.
It is an orphan, so that the program does not see it. It starts the late workers as its own children,
reports their exit codes and CPU time, and closes each file that the workers have closed.
"""

from __future__ import annotations

import _socket
import gc
import marshal
import os
import select
import signal
import sys
from _thread import RLock
from array import array
from contextlib import suppress
from time import monotonic

import _mos_warden as warden
from _mos_adapter import Adapter, sibling
from _mos_messages import Socket, socket_pair
from _mos_process import hook

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

# The exit code of a worker whose template has been killed, as with a fork server.
UNKNOWN_EXIT = 255
MAX_MESSAGE = 1 << 16
# It looks at most this often for files that the workers have closed. On a remote node, that takes many
# requests, so it also pauses this many times as long.
CHECK_SECONDS, CHECK_PAUSE = 0.2, 50
# The workers of a pool differ only in these.
OWN_ATTRIBUTES = "_identity", "_mos_is_replacement", "_name"
# loky gives each worker a lock. A replacement inherits the lost worker's, so the pool must use that one.
EXIT_LOCK = "_worker_exit_lock"
PACKAGES = "multiprocessing", "multiprocess"


class TemplateEndedError(OSError):
    pass


def send(socket: Socket, message: Any, fds: list[int] | None = None) -> None:
    rights = [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, array("i", fds))] if fds else []
    socket.sendmsg([marshal.dumps(message)], rights, _socket.MSG_NOSIGNAL)


def open_file(pid: int | str, fd: int | str) -> tuple[int, ...]:
    """The file, and whether the fd reads or writes it. Empty if it is closed."""
    path = f"/proc/{pid}/fd/{fd}"
    try:
        return (*os.stat(path)[1:3], os.lstat(path).st_mode)
    except FileNotFoundError:
        return ()


def may_be_awaited(fd: int) -> bool:
    """Whether a program could wait until it is closed. Tasks often redirect the standard streams."""
    with open(f"/proc/self/fdinfo/{fd}", "rb") as info:
        is_plain = os.path.isfile(fd) or os.path.isdir(fd)
        return fd > 2 and (not is_plain or b"\nlock:" in info.read())


class Popen:
    """What multiprocessing needs of a worker that is a template's child."""

    def __init__(self, template: Template, pid: int, status: Socket) -> None:
        # The template kills its workers when it is dropped.
        self.template, self.pid, self.status = template, pid, status
        self.sentinel, self.close = status.fileno(), status.close
        self.returncode: int | None = None
        self.lock = RLock()

    def wait(self, timeout: float | None = None) -> int | None:
        if self.returncode is None:
            poller = select.poll()
            poller.register(self.sentinel, select.POLLIN)
            if poller.poll(timeout and max(timeout, 0) * 1000):
                self.reap()
        return self.returncode

    def reap(self) -> None:
        """Several threads may wait for it."""
        with self.lock:
            if self.returncode is None:
                message = self.status.recv(MAX_MESSAGE, _socket.MSG_PEEK)
                code, user, system = (
                    marshal.loads(message) if message else (UNKNOWN_EXIT, 0, 0)
                )
                warden.add_child_time(user, system)
                self.returncode = code

    def poll(self) -> int | None:
        return self.wait(0)

    def kill(self, number: int = signal.SIGKILL) -> None:
        if self.poll() is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def terminate(self) -> None:
        self.kill(signal.SIGTERM)

    def interrupt(self) -> None:
        self.kill(signal.SIGINT)


class Template:
    """The program's side."""

    def __init__(self) -> None:
        self.lock = RLock()
        self.is_forked = self.has_replied = False
        self.watched: list[int] = []
        self.has_more: bool | None = None
        self.exit_lock: object = None
        self.socket, self.far = socket_pair(_socket.SOCK_SEQPACKET)
        with suppress(ImportError):  # Otherwise fork() would import it in each worker.
            hook.standard("ctypes")

    def ask(self, *request: object, fds: list[int] | None = None) -> Any:
        """Calls a method of Server. Returns None if the template has ended."""
        with self.lock, suppress(OSError, EOFError):
            send(self.socket, request, fds)
            reply = marshal.loads(self.socket.recv(MAX_MESSAGE))
            self.has_replied = True
            return reply

    def start(self, process: Any, start: Any, is_late: bool) -> None:
        if is_late:
            process._Popen = self.start_late
            if self.exit_lock:
                setattr(process, EXIT_LOCK, self.exit_lock)
        elif not self.is_forked:
            self.is_forked, process._mos_template = True, self.far
            self.exit_lock = vars(process).get(EXIT_LOCK)
        try:
            start(process)
        finally:
            self.far.close()
            vars(process).pop("_Popen", None)
        if vars(process).pop("_mos_template", None):
            # The pool notices this worker's exit by the end of this pipe.
            self.ask("close_pipe", os.fstat(process.sentinel)[1:3])

    def start_late(self, process: Any) -> Popen:
        status, far = socket_pair(_socket.SOCK_SEQPACKET)
        ends = filter(None, [far, vars(process).get("_mos_channel")])
        attributes = {it: vars(process).get(it) for it in OWN_ATTRIBUTES}
        reply = self.ask("start", attributes, fds=[it.fileno() for it in ends])
        if reply is None and self.has_replied:
            raise TemplateEndedError("the process that starts workers has ended")
        if not isinstance(reply, int):
            raise OSError(reply or "no process could be forked to start them")
        return Popen(self, reply, status)

    def has_more_files(self, pool: Adapter) -> bool:
        """Whether an initializer has closed a file. Call once a worker has finished a task."""
        if self.has_more is None:
            unused = [self.ask("unused_files", [it.pid]) or () for it in pool.workers()]
            ends = pool.tasks._writer.fileno(), pool.results._reader.fileno()
            self.has_more = any(fd not in ends for fds in unused for fd in fds)
        return self.has_more

    def watch(self, pids: list[int]) -> None:
        """From now on, it keeps only the files that these workers have."""
        if pids != self.watched:
            self.watched = pids
            with suppress(OSError):
                send(self.socket, ("watch", pids))

    def release(self) -> None:
        """It closes all of the program's files now, and exits with its last worker."""
        self.far.close()
        self.ask("release")


class Server:
    """The template's side."""

    def __init__(self, socket: Socket, process: Any) -> None:
        self.socket, self.process = socket, process
        self.is_released = self.is_worker = False
        # For each worker's pid, the socket for its exit code.
        self.workers: dict[int, Socket] = {}
        self.received: list[int] = []
        if channel := vars(process).pop("_mos_channel", None):
            channel.close()
        fds = set(map(int, os.listdir("/proc/self/fd"))) - {socket.fileno()}
        self.files = {fd: it for fd in fds if (it := open_file("self", fd))}
        self.awaited = set(filter(may_be_awaited, self.files))
        self.watched: list[int] = []
        self.pause = CHECK_SECONDS

    def serve(self) -> None:
        """Also returns in each new worker."""
        woken, waker = socket_pair()
        waker.setblocking(False)
        wakeup_fd = signal.set_wakeup_fd(waker.fileno())
        handler = signal.signal(signal.SIGCHLD, lambda *_: None)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGCHLD])
        poller = select.poll()
        for it in self.socket, woken:
            poller.register(it, select.POLLIN)
        while self.workers or not self.is_released:
            ready = poller.poll(self.pause * 1000 if self.watched else None)
            if not ready:
                self.close_unused_files()
                continue
            if woken.fileno() in dict(ready):
                woken.recv(MAX_MESSAGE)
                self.reap()
                continue
            flags = _socket.MSG_CMSG_CLOEXEC
            data, rights, _, _ = self.socket.recvmsg(MAX_MESSAGE, 64, flags)
            if not data:  # Whoever has killed the program could not find these.
                for pid in self.workers:
                    os.kill(pid, signal.SIGKILL)
                return
            self.received = [fd for it in rights for fd in array("i", it[2])]
            name, *arguments = marshal.loads(data)
            reply = getattr(self, name)(*arguments)
            if self.is_worker:
                signal.signal(signal.SIGCHLD, handler or signal.SIG_DFL)
                for fd in -1, wakeup_fd:
                    with suppress(ValueError):  # The workers have closed it.
                        signal.set_wakeup_fd(fd)
                return
            if name != "watch":
                send(self.socket, reply)

    def reap(self) -> None:
        while self.workers:
            with hook.StandardImports(("resource",)):  # wait4() imports it.
                pid, status, usage = os.wait4(-1, os.WNOHANG)
            if not pid:
                return
            code = -os.WTERMSIG(status) or os.WEXITSTATUS(status)
            with suppress(KeyError, OSError):
                send(self.workers.pop(pid), (code, usage.ru_utime, usage.ru_stime))

    def start(self, attributes: dict[str, object]) -> int | str:
        status, channels = Socket(self.received[0]), self.received[1:]
        try:
            pid = fork_with_handlers()
        except OSError as error:
            return str(error)
        if pid:
            self.workers[pid] = status
            for fd in channels:
                os.close(fd)
            return pid
        self.workers.clear()
        self.is_worker, self.status = True, status
        vars(self.process).update(attributes)
        connections = sibling(self.process, ".connection")
        for fd in channels:
            self.process._mos_channel = connections.Connection(fd)
        return 0

    def watch(self, pids: list[int]) -> None:
        self.watched = pids

    def unused_files(self, pids: list[int]) -> list[int]:
        unused = [it for it in self.files if it in self.awaited]
        for pid in pids:
            try:
                unused = [it for it in unused if open_file(pid, it) != self.files[it]]
                if not unused:
                    break
                # A file may have moved to another fd.
                held = {open_file(pid, it) for it in os.listdir(f"/proc/{pid}/fd")}
                # A lost worker has no fds, but its replacement needs them.
                if not os.listdir(f"/proc/{pid}/fd"):
                    return []
            except OSError:
                return []
            unused = [it for it in unused if self.files[it] not in held]
        return unused

    def close_files(self, fds: list[int]) -> None:
        """A new worker's initializer closes such an fd again. Any other use fails with EBADF."""
        placeholder = os.open("/", os.O_PATH)
        for fd in fds:
            del self.files[fd]
            os.dup2(placeholder, fd, False)
        os.close(placeholder)

    def close_pipe(self, pipe: tuple[int, ...]) -> None:
        self.close_files([fd for fd, it in self.files.items() if it[:2] == pipe])

    def close_unused_files(self) -> None:
        began = monotonic()
        if self.watched:
            self.close_files(self.unused_files(self.watched))
        self.pause = max(CHECK_SECONDS, CHECK_PAUSE * (monotonic() - began))

    def release(self) -> None:
        self.close_files(list(self.files))
        self.is_released, self.watched = True, []


def fork_with_handlers() -> int:
    """After a plain os.fork(), newer Pythons drop the resource tracker, which a worker must keep."""
    trackers = [sys.modules.get(it + ".resource_tracker") for it in PACKAGES]
    intents = [it._fork_intent for it in trackers if it and hasattr(it, "_fork_intent")]
    for it in intents:
        it.preserve_fd = True
    try:
        return os.fork()
    finally:
        for it in intents:
            it.preserve_fd = False


def fork() -> int:
    """If it is safe, this bypasses the handlers of os.register_at_fork(), which have just run."""
    if len(os.listdir("/proc/self/task")) == 1:
        with suppress(AttributeError, ImportError, OSError):
            return int(hook.standard("ctypes").PyDLL(None).fork())
    return fork_with_handlers()


def become_template(socket: Socket, process: Any, parent_sentinel: Any) -> None:
    """Returns only in a late worker."""
    server, program = None, os.getppid
    try:
        hook.announce(hook.HELPER)
        if not fork():
            hook.announce(hook.HELPER)
            template, server = os.getpid(), Server(socket, process)
            server.serve()
    finally:
        if not server or not server.is_worker:
            os._exit(0)
    # Workers watch and signal the process of their pool.
    os.dup2(server.status.fileno(), parent_sentinel, False)
    os.getppid = lambda: process._parent_pid if program() == template else program()


def fork_from(process: Any, parent_sentinel: Any) -> None:
    """Call in the worker that the template copies. It returns there, and in each late worker."""
    socket, collects = vars(process).pop("_mos_template"), gc.isenabled()
    # Finalizers and signal handlers are for the program and its workers.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    gc.disable()
    hook.announce(hook.PARENT)
    with suppress(OSError):
        child = fork()
        if not child:
            become_template(socket, process, parent_sentinel)
        elif child > 0:
            os.waitpid(child, 0)
            signal.sigtimedwait([signal.SIGCHLD], 0)
    socket.close()
    if collects:
        gc.enable()
    signal.pthread_sigmask(signal.SIG_SETMASK, mask)
