"""Finds out quickly whether the threads of a pool are all asleep, as they are if they wait for each other.

Only this process counts, so neither a busy child nor a loaded node hides such a pool.
"""

from __future__ import annotations

import os
import threading
from contextlib import suppress
from time import clock_gettime, monotonic, process_time

import _mos_queues as queues
import _mos_warden as warden

# A pool is asleep after this many windows in a row, in each of which it has used less than this share of a CPU.
WINDOWS, WINDOW_SECONDS, MAX_SHARE = 2, 0.2, 0.1
SYS_FUTEX = b"202"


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

    def __init__(self) -> None:
        older = [getattr(it, "native_id", None) for it in threading.enumerate()]
        # The CPU time of each thread that is older than the pool, and so does not work for it. After a
        # fork, the main thread may have a stale ID.
        self.others = {it: 0.0 for it in [os.getpid(), *older] if it}
        self.windows = 0
        # When the current window began, if there is one.
        self.began_at: float | None = None
        self.used = 0.0

    def reset(self) -> None:
        self.began_at, self.windows = None, 0

    def cpu_time(self) -> float:
        """The time of the pool's threads, and of any that they may have started."""
        for tid in [*self.others]:
            self.others[tid] = thread_time(tid) or self.others[tid]
        return process_time() - sum(self.others.values())

    def time_left(self) -> float:
        return max((self.began_at or 0) + WINDOW_SECONDS - monotonic(), 0)

    def is_asleep(self, size: int) -> bool:
        """Call while none of the pool's tasks finishes, and again within time_left()."""
        if self.began_at and self.time_left():
            return False
        now, used = monotonic(), self.cpu_time()
        is_idle = self.began_at and used - self.used < MAX_SHARE * (now - self.began_at)
        self.windows = self.windows + 1 if is_idle else 0
        self.began_at, self.used = now, used
        if self.windows < WINDOWS:
            return False
        warden.tell_host(warden.PAUSE)
        try:
            is_working = self.is_working(size)
        except OSError:  # There is no /proc.
            is_working = False
        warden.tell_host(warden.RESUME)
        self.used = self.cpu_time()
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
