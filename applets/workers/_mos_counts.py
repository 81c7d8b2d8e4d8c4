"""Makes Python's CPU counts those of the job.

All code in all processes gets the same count, because a program may divide its input by it. CPUs that
the home node lacks get the lowest unused numbers, and each stands for one of home's.
"""

import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from types import ModuleType
    from typing import Any

count = 0
is_local = bool(os.environ.get("MOS_LOCAL_COUNTS"))
real_mask, real_count = os.sched_getaffinity, os.cpu_count
# The affinity mask with which the job has started.
home_cpus = [
    int(it) for it in os.environ.get("MOS_HOME_CPUS", "").split(",") if it.isdecimal()
] or sorted(real_mask(0))
# For each pid, or 0 for this process, the last mask that this process has set.
requested_masks: "dict[int, set[int]]" = {}


class DefaultSize(int):
    """The size of a process pool, if the program has not chosen it."""


class DefaultThreads(int):
    """The most threads that a thread pool may get, if the program has not chosen its size."""

    # The threads that it starts with, and those that it would have with the job's CPUs.
    threads: int
    native: int


def is_in_worker() -> bool:
    return "MOS_IN_WORKER" in os.environ


def is_cluster_sized(number: int) -> bool:
    """Whether a number of threads or processes exceeds home's CPUs, and is a large part of the job's."""
    return min(number, count) > len(home_cpus) and 4 * number >= count


class Replacement:
    """Stands in for a function. Like a built-in one, it is pickled by name and does not become a method."""

    def __init__(
        self, module: "ModuleType", name: str, call: "Callable[..., object]"
    ) -> None:
        self.__wrapped__, self.call = getattr(module, name), call
        self.__module__, self.__doc__ = module.__name__, self.__wrapped__.__doc__
        self.__name__ = self.__qualname__ = name

    def __call__(self, *args: object, **kwargs: object) -> object:
        return self.call(self.__wrapped__, *args, **kwargs)

    def __reduce__(self) -> str:
        return self.__name__


def replace(module: "ModuleType", name: str, call: "Callable[..., object]") -> None:
    """call gets the original function, and then the arguments."""
    if hasattr(module, name):
        setattr(module, name, Replacement(module, name, call))


def cpu_count(*_: object, **__: object) -> int:
    return count


def loky_limit(cpus: int) -> int:
    return max(min(cpus, int(os.environ.get("LOKY_MAX_CPU_COUNT", cpus))), 1)


def job_mask() -> "set[int]":
    return set((home_cpus + sorted(set(range(count)) - set(home_cpus)))[:count])


def to_real(cpus: "set[int]") -> "set[int]":
    if cpus == job_mask():
        return set(home_cpus)
    added = set(range(count)) - set(home_cpus)
    return {home_cpus[it % len(home_cpus)] if it in added else it for it in cpus}


def get_affinity(pid: int, real: "set[int]") -> "set[int]":
    requested = requested_masks.get(0 if pid == os.getpid() else pid)
    if requested and to_real(requested) == real:
        return set(requested)
    return job_mask() if real == set(home_cpus) else real


def set_affinity(
    original: "Callable[[int, list[int]], object]", pid: int, cpus: "Iterable[int]"
) -> None:
    requested = set(cpus)
    original(pid, list(to_real(requested)))
    requested_masks[0 if pid == os.getpid() else pid] = requested


def for_each_cpu(
    original: "Callable[..., Any]", *args: object, **kwargs: object
) -> "Any":
    """Repeats the entries of a list that has one for each CPU, so that the count can index it."""
    result = original(*args, **kwargs)
    if isinstance(result, list) and 0 < len(result) < count:
        return [result[it % len(result)] for it in range(count)]
    return result


def patch_os(module: "ModuleType") -> None:
    replace(module, "cpu_count", cpu_count)
    replace(module, "process_cpu_count", cpu_count)
    replace(module, "sched_getaffinity", lambda get, pid: get_affinity(pid, get(pid)))
    replace(module, "sched_setaffinity", set_affinity)


def patch_psutil(module: "ModuleType") -> None:
    original = module.Process.cpu_affinity

    def cpu_affinity(self: "Any", cpus: "Iterable[int] | None" = None) -> "Any":
        if cpus is None:
            return sorted(get_affinity(self.pid, set(original(self))))
        return set_affinity(lambda _, real: original(self, real), self.pid, cpus)

    module.Process.cpu_affinity = cpu_affinity
    replace(module, "cpu_count", cpu_count)
    for name in "cpu_freq", "cpu_percent", "cpu_times", "cpu_times_percent":
        replace(module, name, for_each_cpu)


def patch_loky(module: "ModuleType") -> None:
    replace(module, "cpu_count", lambda *_, **__: loky_limit(count))


# Other libraries build on these functions. The last ones read the limits of the node from files.
PATCHES: "dict[str, Callable[[ModuleType], None]]" = {
    "os": patch_os,
    "psutil": patch_psutil,
    "joblib.externals.loky.backend.context": patch_loky,
    "loky.backend.context": patch_loky,
    "pylint.lint.run": lambda it: replace(it, "_cpu_count", cpu_count),
    "snakemake.utils": lambda it: replace(it, "available_cpu_count", cpu_count),
}
