"""Counts the tasks of a pool that has not started all of its workers, and watches it while tasks wait."""

import _thread
from time import monotonic

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


class Demand:
    """A subclass decides in check() when the pool grows."""

    interval = 1.0

    def __init__(self, allowed: int, size: int) -> None:
        """The pool may run `allowed` of its `size` workers."""
        self.allowed, self.size = allowed, size
        self.submitted = self.finished = 0
        self.is_closed = False
        # A finalizer or signal handler may submit a task.
        self.lock = _thread.RLock()
        # The watching thread ends when this is released.
        self.stop: Any = None

    def check(self, stalled: float) -> None:
        """No task has finished, and no worker has been added, for this many seconds."""
        raise NotImplementedError

    def has_backlog(self) -> bool:
        return self.submitted - self.finished > self.allowed

    def on_submit(self) -> None:
        with self.lock:
            self.submitted += 1
            self.update()

    def on_finish(self, *_: object) -> None:
        with self.lock:
            self.finished += 1
            self.update()

    def close(self) -> None:
        with self.lock:
            self.is_closed = True
            self.update()

    def update(self) -> None:
        """Starts or ends the watching thread, which threading.enumerate() does not list."""
        may_grow = self.allowed < self.size and not self.is_closed
        if may_grow and self.has_backlog():
            if not self.stop:
                stop = _thread.allocate_lock()
                stop.acquire()
                try:
                    _thread.start_new_thread(self.watch, (stop,))
                except RuntimeError:  # The next task tries again.
                    return
                self.stop = stop
        elif self.stop and (not may_grow or self.submitted <= self.finished):
            stop, self.stop = self.stop, None
            stop.release()

    def watch(self, stop: "Any") -> None:
        seen, since = (self.finished, self.allowed), monotonic()
        while not stop.acquire(True, self.interval):
            if seen != (self.finished, self.allowed) or not self.has_backlog():
                seen, since = (self.finished, self.allowed), monotonic()
            if self.has_backlog() and self.allowed < self.size:
                self.check(monotonic() - since)
