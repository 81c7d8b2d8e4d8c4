"""The side of a replaceable worker: gets tasks from the broker, and returns their results."""

import os
import signal
import sys
import threading
from contextlib import suppress
from struct import pack
from time import monotonic

import _mos_effects as effects
import _mos_queues as queues
import _mos_retry as retry
import _mos_warden as warden
from _mos_template import private, sibling

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

# The result of a shorter task may wait until its worker asks for the next one.
SHORT_SECONDS = 0.05
# The host is told of the task after such a one at most this often.
NOTICE_SECONDS = 0.2
# How long a worker waits for its next task in the request that has sent a result.
BRIEF_SECONDS = 0.02
MAX_FAST_MESSAGE = (1 << 31) - 2


class NoLock:
    handle = 0

    def acquire(self, *_: object) -> bool:
        return True

    def release(self) -> None:
        pass


class Client:
    """Once the channel is closed, the worker is an ordinary one, and uses the pool's queues."""

    def __init__(self, process: "Any", tasks: "Any", results: "Any") -> None:
        self.tasks, self.results = tasks, results
        self.channel, self.policy = process._mos_channel, process._mos_policy
        self.first_pid = vars(process).get("_mos_first_pid")
        self.loads = sibling(process, "reduction").ForkingPickler.loads
        self.util = sibling(process, "util")
        self.is_exempt = self.policy.scope == retry.DESPITE_EFFECTS
        self.is_fast = sys.modules["_mos_hook"].has_fast_queues()
        self.is_replaceable, self.has_started = True, False
        self.is_last_task = self.policy.scope == retry.FIRST_TASK
        self.began_at = self.told_at = 0.0
        # The current task is kept until its result has been sent.
        self.task: object = None
        # A result and its pickle.
        self.unsent: tuple[object, bytes] | None = None
        # The read of an answer that the broker owes.
        self.next_read: Any = None
        self.fd = self.channel.fileno()
        os.set_inheritable(self.fd, False)
        private.add(self.channel)

    def start(self) -> None:
        if self.first_pid:  # The broker's thread blocks it.
            signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGPIPE])
        effects.watch_start(self.policy.starts_exempt)
        effects.resume()
        if self.is_exempt:
            effects.track_files()

    def begin(self) -> None:
        if self.is_replaceable and not self.is_exempt:
            effects.tell_host(effects.BEGIN, self.fd)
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
            effects.tell_host(effects.STOP)
        if self.is_exempt:
            return is_replaceable and effects.tell_host(effects.EXEMPT)
        return effects.tell_host(effects.END, self.fd)

    def close(self) -> None:
        effects.stop_watching()
        self.channel.close()

    def send(
        self, flags: int, data: bytes = b"", timeout: "float | None" = BRIEF_SECONDS
    ) -> None:
        """A remote worker reads the answer in the same request."""
        if flags & (retry.WANTS_TASK | retry.IS_LAST):
            self.next_read = queues.Read(NoLock(), self.channel)
        if self.is_fast and queues.is_remote() and len(data) < MAX_FAST_MESSAGE:
            write = queues.Write(NoLock(), self.channel)
            write.set_message(pack("!iB", len(data) + 1, flags), data)
            write.next_read, write.read_timeout = self.next_read, timeout
            write.run()
        else:
            self.channel.send_bytes(bytes([flags]) + data)

    def receive(self, timeout: "float | None") -> "Any":
        """Returns an empty message after the timeout."""
        timeout = timeout and min(timeout, queues.MAX_TIMEOUT)
        deadline = queues.deadline_of(True, timeout)
        if not self.next_read:
            self.send(retry.WANTS_TASK, timeout=timeout)
        read, self.next_read = self.next_read, None
        if self.is_fast:
            message = read.message(deadline)
        else:
            message = self.channel.recv_bytes() if self.channel.poll(timeout) else None
        if message is None:
            # A task may be on its way.
            self.send(retry.WITHDRAWS)
            return self.channel.recv_bytes()
        return message

    def leave(self, result: bytes = b"") -> None:
        """Returns when the pool has all of this worker's results."""
        with suppress(EOFError, ConnectionError):
            self.send(retry.IS_LAST | retry.HAS_RESULT * bool(result), result, None)
            self.receive(None)
        self.close()

    def finish_startup(self) -> bool:
        """Call before each task. Returns whether the startup code has just ended, and had an effect."""
        if self.has_started:
            return False
        self.has_started = True
        if self.is_exempt:
            with suppress(OSError, ValueError):
                effects.declare_files()
            return False
        return bool(self.policy.has_startup_code) and not effects.tell_host(effects.ASK)

    def send_unsent(self, flags: int = 0) -> None:
        """Destructors follow the result, as they do natively. Those of joblib's arrays must not run twice."""
        unsent, self.unsent = self.unsent, None
        if unsent:
            self.send(retry.HAS_RESULT | flags, unsent[1])
            self.task = None

    def get(self, **kwargs: "Any") -> object:
        if self.channel.closed:
            return self.tasks.get(**kwargs)
        is_watched = bool(self.unsent)
        try:
            self.send_unsent(retry.WANTS_TASK)
            if self.finish_startup():
                if not self.first_pid:
                    self.leave()
                    return self.get(**kwargs)
                # The broker may have no other worker for the lost task.
                self.is_replaceable, self.is_last_task = False, True
            if not self.next_read:
                self.begin()
            message = self.receive(kwargs.get("timeout"))
        except (EOFError, ConnectionError):
            self.close()
            return self.get(**kwargs)
        if not message:
            raise sys.modules["queue"].Empty
        self.began_at = monotonic()
        # It may have migrated while it waited. Otherwise the watch continues from the previous task.
        if not is_watched or self.began_at > self.told_at + NOTICE_SECONDS:
            self.begin()
        self.task = self.loads(message)
        return self.task

    def put(self, item: "Any") -> None:
        # An executor's worker announces its exit with the pid by which the executor knows it.
        exits = type(item) is int or getattr(item, "exit_pid", None) is not None
        if exits and self.first_pid:
            if type(item) is int:
                item = self.first_pid
            else:
                item.exit_pid = self.first_pid
        if self.channel.closed:
            self.results.put(item)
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
        elif not self.policy.is_transient:
            self.send(retry.HAS_RESULT | retry.WANTS_TASK, pickled.pop())
        elif is_watched and is_short:  # It may exit instead of taking another task.
            self.unsent = item, pickled.pop()
            return
        else:
            self.send(retry.HAS_RESULT, pickled.pop())
        self.task = None


def runner(process: "Any") -> "Callable[..., object]":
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
