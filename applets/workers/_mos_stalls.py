"""Finds out quickly whether the threads of a pool are all asleep, as they are if they wait for each other.

Only its threads and those that they have started count, so no other thread or process hides such a pool.
"""

from __future__ import annotations

import functools
import os
import threading
from contextlib import suppress
from time import clock_gettime, monotonic, process_time
from weakref import WeakKeyDictionary

import _mos_queues as queues
import _mos_warden as warden

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

# A pool is asleep after this many windows in a row, in each of which it has used less than this share of a CPU.
WINDOWS, WINDOW_SECONDS, MAX_SHARE = 2, 0.2, 0.1
SYS_FUTEX = b"202"
# A timer may start its successor for ever.
MAX_ANCESTORS = 8
# For each thread, the ID of the thread that has started it, and of that one's ancestors.
ancestors: WeakKeyDictionary[Any, tuple[int, ...]] = WeakKeyDictionary()


@functools.lru_cache(None)
def note_ancestors() -> None:
    # The program may have replaced threading.Thread, even with a function.
    cls = vars(threading)["_MainThread"].__base__
    start, running = cls.start, vars(threading).get("_active", {})

    @functools.wraps(start)
    def start_and_note(self: threading.Thread) -> object:
        # current_thread() would register a thread that the module does not know.
        if starter := running.get(threading.get_ident()):
            ancestors[self] = lineage(starter)[:MAX_ANCESTORS]
        return start(self)

    cls.start = start_and_note


def lineage(thread: Any) -> tuple[int, ...]:
    """Its ID, which is 0 until it runs, and those of its ancestors."""
    return (getattr(thread, "native_id", None) or 0, *ancestors.get(thread, ()))


def thread_time(tid: int) -> float | None:
    """Unlike pthread_getcpuclockid(), this is safe if the thread has exited."""
    try:
        return clock_gettime(~tid << 3 | 6)
    except OSError:
        return None


def task_file(tid: str, name: str) -> bytes:
    with suppress(OSError), open(f"/proc/self/task/{tid}/{name}", "rb", 0) as file:
        return file.read(4096)
    return b""


def has_children() -> bool:
    try:
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return False
    return True


class Sleep:
    """One thread calls the methods."""

    def __init__(self, threads: Any) -> None:
        """threads is the pool's own list or set."""
        note_ancestors()
        self.threads, self.windows = threads, 0
        # When the current window began, if there is one.
        self.began_at: float | None = None
        # The CPU time of the process, and of each thread that does not work for the pool.
        self.total = 0.0
        self.others: dict[int, float] = {}

    def reset(self) -> None:
        self.began_at, self.windows = None, 0

    def take_cpu_time(self) -> float:
        """What the pool has used since the last call. That includes all threads of native libraries."""
        own = {lineage(it)[0] for it in self.threads.copy()} - {0}
        lineages = map(lineage, threading.enumerate())
        # After a fork, the main thread may have a stale ID.
        tids = {os.getpid(), *(it[0] for it in lineages if own.isdisjoint(it))} - {0}
        others = {it: time for it in tids if (time := thread_time(it)) is not None}
        total = process_time()
        used = total - self.total
        used -= sum(time - self.others.get(it, time) for it, time in others.items())
        self.total, self.others = total, others
        return used

    def time_left(self) -> float:
        return max((self.began_at or 0) + WINDOW_SECONDS - monotonic(), 0)

    def is_asleep(self, size: int) -> bool:
        """Call while none of the pool's tasks finishes, and again within time_left()."""
        if self.began_at and self.time_left():
            return False
        now, used = monotonic(), self.take_cpu_time()
        is_idle = self.began_at and used < MAX_SHARE * (now - self.began_at)
        self.windows = self.windows + 1 if is_idle else 0
        self.began_at = now
        if self.windows < WINDOWS:
            return False
        warden.tell_host(warden.PAUSE)
        try:
            is_working = self.is_working(size)
        except OSError:  # There is no /proc.
            is_working = False
        warden.tell_host(warden.RESUME)
        self.take_cpu_time()
        return not is_working

    def is_working(self, size: int) -> bool:
        """Whether a thread waits for a CPU or a disk, or each waits for a command that it has started."""
        # /proc describes the deputies of a remote process, and is slow there.
        is_home, may_run_commands = not queues.request(()), has_children()
        if not (is_home or may_run_commands):
            return False
        ignored = {
            *map(str, self.others),
            os.readlink("/proc/thread-self").split("/")[-1],
        }
        commands = 0
        for tid in set(os.listdir("/proc/self/task")) - ignored:
            if is_home and task_file(tid, "stat").rpartition(b") ")[2][:1] in (
                b"R",
                b"D",
            ):
                return True
            if may_run_commands and task_file(tid, "children"):
                commands += task_file(tid, "syscall").split()[:1] != [SYS_FUTEX]
        return commands >= size
