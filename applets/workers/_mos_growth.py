"""Decides when a pool starts more of its workers, so that nested pools do not multiply the job's size.

The warden has the rule (src/home/warden/pools/admission.rs). A thread pool that is asleep does not wait for it.
"""

from __future__ import annotations

import os
from time import monotonic

import _mos_counts as counts
import _mos_warden as warden
from _mos_stalls import Sleep

# A pool with an explicit size up to this starts all its workers.
SMALL_POOL = 4
# While tasks wait, a pool asks once in this many seconds.
INTERVAL = 1.0
# The warden takes a pool that is stalled for a shorter time to be stuck only if it is idle.
BUSY_SECONDS = 30
# A thread pool exceeds the size that it has natively with N CPUs only after this many seconds.
OVERSIZE_SECONDS = 10
# Threads that spin need little memory. A busy pool stops growing once it has added this much.
MAX_BUSY_GROWTH_KB, BUSY_FACTOR = 64 << 10, 8
# The admitted pools of this process. They are usually used in turn, so only the largest counts.
admitted: set[Growth] = set()


def claim(size: int, stalled: float = 0) -> bool:
    largest = max([size, *(it.size for it in list(admitted))])
    return warden.admit(min(100 * largest // counts.count, 100), stalled)


class Growth:
    """The pool may run `allowed` of its `size` workers. One thread calls the methods, except close()."""

    def __init__(self, size: int, allowed: int) -> None:
        self.size, self.allowed = int(size), allowed
        self.finished, self.is_closed = 0, False
        self.stalled_since = self.asked_at = 0.0
        # The seconds after which check() must be called, even if nothing happens.
        self.timeout: float | None = None

    def is_limited(self) -> bool:
        return self.allowed < self.size and not self.is_closed

    def check(self, finished: int, has_backlog: bool) -> None:
        now = monotonic()
        if self.timeout is None:
            self.stalled_since = self.asked_at = now
        elif finished != self.finished:
            self.stalled_since = now
        self.finished, self.timeout = finished, None
        if has_backlog and self.is_limited():
            if now >= self.asked_at + INTERVAL:
                self.asked_at = now
                self.ask(now - self.stalled_since)
            self.timeout = self.asked_at + INTERVAL - now

    def ask(self, stalled: float) -> None:
        if claim(self.size, stalled):
            admitted.add(self)
            self.allowed = self.size

    def close(self) -> None:
        self.is_closed = True
        if self in admitted:
            admitted.discard(self)
            claim(0)


def of_processes(size: int) -> Growth:
    is_default = isinstance(size, counts.DefaultSize)
    if not counts.is_cluster_sized(size) or size <= SMALL_POOL and not is_default:
        return Growth(size, size)
    growth = Growth(size, len(counts.home_cpus))
    # A short pool within a worker would take longer to spread than to finish.
    if not (is_default and counts.is_in_worker()):
        growth.ask(0)
    return growth


class ThreadGrowth(Growth):
    """All threads share one node's memory, so they start only if the pool is stuck."""

    def __init__(self, size: counts.DefaultThreads, threads: object) -> None:
        super().__init__(size, min(size.threads, size))
        self.native = max(min(size.native, size), self.allowed)
        # The threads that the warden's rule allows. Only that rule can exceed the native size.
        self.granted = self.allowed
        self.busy_step, self.max_kb, self.sleep = 1, 0, Sleep(threads)

    def check(self, finished: int, has_backlog: bool) -> None:
        if self.timeout is None or finished != self.finished:
            self.sleep.reset()
        super().check(finished, has_backlog)
        if self.timeout is None or self.allowed >= self.native:
            return
        if self.sleep.is_asleep(self.allowed):
            self.allowed = self.native
        else:
            self.timeout = min(self.timeout, self.sleep.time_left())

    def ask(self, stalled: float) -> None:
        if self.native <= self.granted and stalled < OVERSIZE_SECONDS:
            return
        if not warden.admit(warden.THREADS, stalled):
            return
        self.stalled_since = monotonic()
        if stalled < BUSY_SECONDS:
            self.granted = self.native if self.granted < self.native else self.size
        else:
            resource = warden.hook.standard("resource")
            peak_kb = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
            self.max_kb = self.max_kb or peak_kb + MAX_BUSY_GROWTH_KB
            if peak_kb <= self.max_kb:
                self.granted = min(self.granted + self.busy_step, self.size)
                self.busy_step *= BUSY_FACTOR
        self.allowed = max(self.allowed, self.granted)


os.register_at_fork(after_in_child=admitted.clear)
