"""The side of a replaceable worker: gets tasks from the broker, and returns their results."""

from __future__ import annotations

import os
import select
import sys
import threading
from contextlib import suppress
from struct import pack
from time import monotonic

import _mos_effects as effects
import _mos_queues as queues
import _mos_warden as warden
from _mos_adapter import Adapter, has_green_threads, sibling
from _mos_messages import private
from _mos_warden import tell_host

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

# The result of a shorter task may wait until its worker asks for the next one.
SHORT_SECONDS = 0.05
# The host is told of the task after such a one at most this often.
NOTICE_SECONDS = 0.2
# How long a worker waits for its next task in the request that has sent a result, or at the pool's queue.
BRIEF_SECONDS = 0.02
MAX_FAST_MESSAGE = (1 << 31) - 2
# The first byte of a worker's message has these flags. After its last, it uses the pool's own queues.
HAS_RESULT, WANTS_TASK, WITHDRAWS, IS_LAST = 1, 2, 4, 8
# It waits until its results are in the pool's queue. It passes on a task that it has read from the queue.
SYNCS, HAS_TASK = 16, 32
# Other queues may pickle or frame their messages differently.
KNOWN_QUEUES = (
    "concurrent.futures.process",
    "loky.backend.queues",
    "loky.process_executor",
    "multiprocess.queues",
    "multiprocessing.queues",
)


class Policy:
    """How the workers of a pool are replaced."""

    def __init__(self, pool: Adapter, method: str) -> None:
        self.recycles = pool.recycles
        # Otherwise only a task without effects is repeated.
        self.ignores_effects = effects.retries_all
        self.is_forked = method in ("fork", "forkserver")
        # An initializer, or the import of the main module.
        self.has_startup_code = pool.has_initializer or method not in ("fork", "loky")
        # Nothing that it does before its first task matters, and home has none of its memory.
        is_plain_loky = method == "loky" and not self.has_startup_code
        self.starts_exempt = effects.retries_all or is_plain_loky


def replaces_workers(pool: Adapter, method: str) -> bool:
    """Without --retry-tasks, a replacement must be what the library itself may start at any time."""
    if not (effects.retries_all or pool.has_transient_workers and method != "fork"):
        return False
    if type(pool.results).__name__ != "SimpleQueue":  # A Queue sends from a thread.
        return False
    modules = [type(it).__module__ for it in (pool.tasks, pool.results)]
    return not has_green_threads() and all(it.endswith(KNOWN_QUEUES) for it in modules)


class NoLock:
    handle = 0

    def acquire(self, *_: object) -> bool:
        return True

    def release(self) -> None:
        pass


class Client:
    """Once the channel is closed, the worker is an ordinary one, and uses the pool's queues."""

    def __init__(self, process: Any, tasks: Any, results: Any) -> None:
        self.tasks, self.results = tasks, results
        self.channel, self.policy = process._mos_channel, process._mos_policy
        self.is_replacement = process._mos_is_replacement
        self.loads = sibling(process, ".reduction").ForkingPickler.loads
        self.util = sibling(process, ".util")
        self.is_exempt = self.policy.ignores_effects
        self.is_fast = sys.modules["_mos_hook"].has_fast_queues()
        self.is_replaceable, self.has_started, self.is_last_task = True, False, False
        self.began_at = self.told_at = 0.0
        # The current task is kept until its result has been sent.
        self.task: object = None
        # A result and its pickle.
        self.unsent: tuple[object, bytes] | None = None
        # The read of an answer that the broker owes.
        self.next_read: Any = None
        # A task that begins at home is repeated only under --retry-tasks. Otherwise it needs no broker.
        self.may_bypass = self.is_fast and not (self.is_exempt or has_green_threads())
        # Its first task makes it unreplaceable at home, and may be the one that it was started to repeat.
        self.has_had_task = self.is_bypassing = False
        if self.may_bypass:
            self.queued = select.poll()
            self.queued.register(tasks._reader, select.POLLIN)
        self.fd = self.channel.fileno()
        os.set_inheritable(self.fd, False)
        private.add(self.channel)

    def start(self) -> None:
        effects.watch_start(self.policy.starts_exempt)
        effects.resume()
        effects.watch_streams()
        if self.is_exempt:
            effects.track_files()

    def begin(self) -> None:
        if self.is_replaceable and not (self.is_exempt or self.is_bypassing):
            tell_host(warden.BEGIN, self.fd)
            self.told_at = monotonic()

    def may_write(self, thread: threading.Thread) -> bool:
        """A worker waits for these threads before it exits."""
        is_awaited = not thread.daemon or thread.name == "QueueFeederThread"
        return is_awaited or not self.is_exempt

    def end(self) -> bool:
        """Once its result is sent, a task is not repeated, so none of its output may be left here.

        Returns whether the worker is remote, and stays replaceable without another step.
        """
        has_writer = any(map(self.may_write, threading.enumerate()[1:]))
        is_replaceable = not has_writer and effects.flush_output(
            self.util, self.policy.is_forked
        )
        if is_replaceable != self.is_replaceable:
            self.is_replaceable = is_replaceable
            if self.is_exempt:
                warden.about_worker(
                    os.getpid(), warden.EXEMPT if is_replaceable else warden.REVOKE
                )
            tell_host(warden.STOP)
        if self.is_exempt:
            return is_replaceable and tell_host(warden.BEGIN_EXEMPT)
        return tell_host(warden.END, self.fd)

    def close(self) -> None:
        effects.stop_watching()
        self.channel.close()

    def send(
        self, flags: int, data: bytes = b"", timeout: float | None = BRIEF_SECONDS
    ) -> None:
        """A remote worker reads the answer in the same request."""
        if flags & (WANTS_TASK | IS_LAST | SYNCS):
            self.next_read = queues.Read(NoLock(), self.channel)
        if self.is_fast and queues.is_remote() and len(data) < MAX_FAST_MESSAGE:
            write = queues.Write(NoLock(), self.channel)
            write.set_message(pack("!iB", len(data) + 1, flags), data)
            write.next_read, write.read_timeout = self.next_read, timeout
            write.run()
        else:
            self.channel.send_bytes(bytes([flags]) + data)

    def receive(self, timeout: float | None) -> Any:
        """Returns an empty message after the timeout."""
        timeout = timeout and min(timeout, queues.MAX_TIMEOUT)
        deadline = queues.deadline_of(True, timeout)
        if not self.next_read:
            self.send(WANTS_TASK, timeout=timeout)
        read, self.next_read = self.next_read, None
        if self.is_fast:
            message = read.message(deadline)
        else:
            message = self.channel.recv_bytes() if self.channel.poll(timeout) else None
        if message is None:
            # A task may be on its way.
            self.send(WITHDRAWS)
            return self.channel.recv_bytes()
        return message

    def leave(self, result: bytes = b"") -> None:
        """Returns when the pool has all of this worker's results."""
        with suppress(EOFError, ConnectionError):
            self.send(IS_LAST | HAS_RESULT * bool(result), result, None)
            self.receive(None)
        self.close()

    def finish_startup(self) -> bool:
        """Call before each task. Returns whether the startup code has just ended, and had an effect."""
        if self.has_started:
            return False
        self.has_started = True
        if self.is_exempt:
            with suppress(OSError, ValueError):
                # The warden also learns that the files created so far are not a task's.
                effects.declare_files(is_forced=self.policy.has_startup_code)
            return False
        return bool(self.policy.has_startup_code) and not tell_host(warden.IS_WATCHED)

    def send_unsent(self, flags: int = 0) -> None:
        """Destructors follow the result, as they do natively. Those of joblib's arrays must not run twice."""
        unsent, self.unsent = self.unsent, None
        if unsent:
            self.send(HAS_RESULT | flags, unsent[1])
            self.task = None

    def read_queue(self) -> bytes:
        """An idle worker waits at the broker instead, so that it holds no lock if it migrates."""
        tasks = self.tasks
        if not tasks._rlock.acquire(True, BRIEF_SECONDS):
            return b""
        try:
            if not self.queued.poll(BRIEF_SECONDS * 1000):
                return b""
            message: bytes = tasks._reader.recv_bytes()
            tasks._sem.release()
        finally:
            tasks._rlock.release()
        return message

    def bypass_broker(self) -> bytes:
        """At home, returns a task from the pool's queue, if one comes soon.

        While it bypasses the broker, no host watches the worker, so it cannot be replaced.
        """
        if not (self.may_bypass and self.has_had_task):
            return b""
        if not self.is_bypassing:
            # is_remote() may not have noticed a migration yet.
            if queues.is_remote() or queues.request(()):
                return b""
            self.send(SYNCS, timeout=None)
            self.receive(None)
        message = b"" if queues.is_remote() else self.read_queue()
        self.is_bypassing = bool(message) and not queues.request(())
        if not self.is_bypassing:
            self.end()
            if message:  # It has just migrated, so this task can be repeated.
                self.send(HAS_TASK, message)
        return message

    def get(self, *args: Any, **kwargs: Any) -> object:
        if self.channel.closed:
            return self.tasks.get(*args, **kwargs)
        is_watched = bool(self.unsent)
        try:
            self.send_unsent(WANTS_TASK)
            if self.finish_startup():
                if not self.is_replacement:
                    self.leave()
                    return self.get(*args, **kwargs)
                # The broker may have no other worker for the lost task.
                self.is_replaceable, self.is_last_task = False, True
            message = b"" if self.next_read else self.bypass_broker()
            if not message:
                if not self.next_read:
                    self.begin()
                message = self.receive(args[1] if args[1:] else kwargs.get("timeout"))
        except (EOFError, ConnectionError):
            self.close()
            return self.get(*args, **kwargs)
        if not message:
            raise sys.modules["queue"].Empty
        self.began_at, self.has_had_task = monotonic(), True
        effects.watch_streams()
        # It may have migrated while it waited. Otherwise the watch continues from the previous task.
        if not is_watched or self.began_at > self.told_at + NOTICE_SECONDS:
            self.begin()
        self.task = self.loads(message)
        return self.task

    def put(self, item: Any) -> None:
        # An executor's worker announces its exit with its pid.
        exits = isinstance(item, int) or getattr(item, "exit_pid", None) is not None
        if self.channel.closed or self.is_bypassing and not exits:
            self.results.put(item)
            self.task = None
            return
        self.send_unsent()
        pickled: list[bytes] = []
        writer = queues.View(None, send_bytes=pickled.append)
        type(self.results).put(
            queues.View(self.results, _wlock=None, _writer=writer), item
        )
        is_watched = not self.is_last_task and self.end()
        is_short = monotonic() < self.began_at + SHORT_SECONDS
        if exits or self.is_last_task:
            self.leave(pickled.pop())
        elif not self.policy.recycles:
            self.send(HAS_RESULT | WANTS_TASK, pickled.pop())
        elif is_watched and is_short:  # It may exit instead of taking another task.
            self.unsent = item, pickled.pop()
            return
        else:
            self.send(HAS_RESULT, pickled.pop())
        self.task = None


def runner(process: Any) -> Callable[..., object]:
    """Returns the worker's main function, changed to use the broker."""
    target = process._target

    def run(tasks: object, results: object, *args: object) -> None:
        client = Client(process, tasks, results)
        client.start()
        try:
            target(
                queues.View(tasks, get=client.get),
                queues.View(results, put=client.put),
                *args,
            )
        finally:
            with suppress(ConnectionError):
                client.send_unsent()
        if not client.channel.closed:
            client.leave()

    return run
