"""The adapter for ThreadPoolExecutor. A default one starts more threads while it is stuck."""

from __future__ import annotations

import _thread
import atexit
import functools
import sys
import threading
from contextlib import suppress

from _mos_adapter import require
from _mos_counts import DefaultThreads
from _mos_growth import ThreadGrowth

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from types import ModuleType
    from typing import Any


class Threads(set):  # type: ignore[type-arg]
    """shutdown() iterates over an executor's threads to join them, and must also find new ones."""

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self.lock = _thread.RLock()

    def __iter__(self) -> Iterator[object]:
        seen: set[object] = set()
        while True:
            with self.lock:
                new = self - seen
            if not new:
                return
            seen |= new
            yield from new


class Watcher:
    """While tasks wait, it has a thread, which threading.enumerate() does not list."""

    def __init__(self, size: DefaultThreads, threads: Threads) -> None:
        self.growth = ThreadGrowth(size, threads)
        self.unfinished = self.finished = 0
        # A finalizer or signal handler may submit a task.
        self.lock = _thread.RLock()
        # The thread ends when this is released.
        self.stop: Any = None

    def on_submit(self, executor: Any) -> None:
        with self.lock, suppress(RuntimeError):  # The next task tries again.
            self.unfinished += 1
            if not self.stop and self.has_backlog():
                stop = _thread.allocate_lock()
                stop.acquire()
                _thread.start_new_thread(self.watch, (executor, stop))
                self.stop = stop

    def on_finish(self, _: object) -> None:
        with self.lock:
            self.unfinished, self.finished = self.unfinished - 1, self.finished + 1
            if self.stop and not self.unfinished:
                stop, self.stop, self.growth.timeout = self.stop, None, None
                stop.release()

    def has_backlog(self) -> bool:
        return self.unfinished > self.growth.allowed and self.growth.is_limited()

    def watch(self, executor: Any, stop: Any) -> None:
        growth, threads = self.growth, executor._threads
        while not stop.acquire(True, 0.1 if growth.timeout is None else growth.timeout):
            growth.check(self.finished, self.has_backlog())
            executor._max_workers = max(executor._max_workers, growth.allowed)
            with threads.lock:
                while len(threads) < min(growth.allowed, self.unfinished):
                    if not add_thread(executor):
                        break


def add_thread(executor: Any) -> bool:
    """A thread that an unknown thread starts would be a daemon, and leave a dummy in threading.enumerate()."""
    known, ident = vars(threading)["_active"], _thread.get_ident()
    known[ident] = threading.main_thread()
    try:
        executor._adjust_thread_count()
    except RuntimeError:  # No more threads can be started now.
        return False
    finally:
        del known[ident]
    return True


def create(executor: Any, init: Callable[[], None]) -> None:
    init()
    if isinstance(executor._max_workers, DefaultThreads):
        executor._threads = Threads()
        executor._mos_watcher = Watcher(executor._max_workers, executor._threads)
        executor._max_workers = executor._mos_watcher.growth.allowed


def install(module: ModuleType) -> None:
    require(
        module, {"ThreadPoolExecutor": "_adjust_thread_count _max_workers _threads"}
    )
    require(threading, {"current_thread": "_active"})
    submit = module.ThreadPoolExecutor.submit

    @functools.wraps(submit)
    def submit_and_count(self: Any, /, *args: object, **kwargs: object) -> object:
        future, watcher = submit(self, *args, **kwargs), vars(self).get("_mos_watcher")
        if watcher:
            watcher.on_submit(self)
            future.add_done_callback(watcher.on_finish)
        return future

    module.ThreadPoolExecutor.submit = submit_and_count
    if sys.hexversion < 0x03090000:
        # Its threads are daemons. A second call joins those that have started during the first.
        atexit.register(module._python_exit)
