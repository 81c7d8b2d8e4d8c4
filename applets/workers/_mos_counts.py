"""Makes Python's CPU counts those of the job, except for code that sizes thread pools by them.

An answer depends only on the code that asks. It is therefore the same in every process, which matters
because a program may divide its input by it.
"""

import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from types import CodeType, FrameType, ModuleType
    from typing import Any

# Packages and modules that use a count for threads, or whose process pools _mos_sizes handles.
NODE_SIZED = """
    blosc blosc2 dask distributed faiss ipykernel jax
    joblib._parallel_backends lightgbm multiprocess.pool numba
    numcodecs numexpr optuna pandas psutil pyarrow pyfftw scipy sklearn tables torch
    tornado.ioloop xgboost zarr
"""
NODE_PREFIXES = tuple(name + "." for name in NODE_SIZED.split())
BUILT_IN_PREFIXES = "_mos_sizes.", "concurrent.futures.", "multiprocessing.pool."
# These ask only for the default size of a process pool.
LOKY_EXECUTORS = "loky.process_executor", "loky.reusable_executor"
POOLS = "Pool", "ProcessPoolExecutor", "Parallel"
PROCESS_MODULES = {"multiprocessing", "subprocess", "Pool", "ProcessPoolExecutor"}
IN_WORKER = "MOS_IN_WORKER"

count = 0
is_local = bool(os.environ.get("MOS_LOCAL_COUNTS"))
# Whether this process, or one that started it, has been told the count.
was_told = False
# For each call of sched_getaffinity, whether it only counts CPUs for processes.
affinity_calls: "dict[tuple[CodeType, int], bool]" = {}


def is_nested() -> bool:
    """Whether this process is one of many, whose pools must not all have the job's size."""
    get = os.environ.get
    is_parallel_job = get("PARALLEL_JOBSLOT", "1") != "1" and get(
        "PARALLEL_PID"
    ) != get("MOS_OUTER_PARALLEL")
    return is_parallel_job or IN_WORKER in os.environ


def tell() -> int:
    global was_told
    was_told = True
    return count


def is_installed(frame: "FrameType") -> bool:
    return "-packages/" in frame.f_code.co_filename


def wants_node_count(frame: "FrameType | None") -> bool:
    """Examines the code that asks. A library's own cpu_count() asks on behalf of its caller."""
    while frame:
        module, function = str(frame.f_globals.get("__name__")), frame.f_code.co_name
        is_for_threads = is_installed(frame) and (
            "thread" in (module + function).lower()
            or (module + ".").startswith(NODE_PREFIXES)
        )
        if is_for_threads or (module + ".").startswith(BUILT_IN_PREFIXES):
            return True
        if module.endswith(LOKY_EXECUTORS):
            return is_nested()
        is_wrapper = function == "cpu_count" and (
            is_installed(frame) or module == "multiprocessing.context"
        )
        if module != __name__ and not is_wrapper:
            return False
        frame = frame.f_back
    return False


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


def cpu_count(original: "Callable[..., int]", *args: object, **kwargs: object) -> int:
    return original(*args, **kwargs) if wants_node_count(sys._getframe()) else tell()


def loky_count(original: "Callable[..., int]", *args: object, **kwargs: object) -> int:
    cpus = cpu_count(original, *args, **kwargs)
    return max(min(cpus, int(os.environ.get("LOKY_MAX_CPU_COUNT", cpus))), 1)


def snakemake_count(original: "Callable[[], int]") -> int:
    """If Snakemake itself asks, it will run as many jobs at a time."""
    if str(sys._getframe(2).f_globals.get("__name__")).startswith("snakemake"):
        os.environ[IN_WORKER] = "1"
    return tell()


def outline(code: "CodeType", start: int = 0, end: int = sys.maxsize) -> str:
    """The names, calls and assignments between two offsets: `n = len(f(0))` is `len f () () = n`."""
    import dis

    words = []
    for it in dis.get_instructions(code):
        if not start <= it.offset < end:
            continue
        if it.opname.startswith("CALL"):
            words.append("()")
        elif it.opname.startswith("STORE"):
            words.append("=")
        if it.opname.startswith(("LOAD", "STORE")) and "CONST" not in it.opname:
            names = it.argval if isinstance(it.argval, tuple) else [it.argval]
            words += [name for name in names if isinstance(name, str)]
    return "".join(" " + word for word in words) + " "


def uses(code: "CodeType", variable: str) -> "list[str]":
    """The word before each use of a variable, also in inner functions."""
    words = ["", *outline(code).split()]
    found = [words[at - 1] for at, it in enumerate(words) if it == variable]
    found = [it for it in found if it != "="]
    for it in code.co_consts:
        found += uses(it, variable) if isinstance(it, type(code)) else []
    return found


def only_sizes_pools(code: "CodeType", variable: str) -> bool:
    """Any other use might divide the input, and disagree with a real mask elsewhere in the program."""
    found = uses(code, variable)
    return bool(found) and all(it in POOLS for it in found)


def counts_for_processes(frame: "FrameType") -> bool:
    """Whether a frame's current call is the inner one of `len(sched_getaffinity(...))`, and the result
    sizes a process pool. The mask itself is then never seen."""
    import re

    before, after = (
        outline(frame.f_code, end=frame.f_lasti + 1),
        outline(frame.f_code, start=frame.f_lasti + 1),
    )
    call = re.search(
        r"(\w*) len (\w+ )?sched_getaffinity ((os )?getpid \(\) )?\(\) $", "_" + before
    )
    use = re.match(r" \(\) (= (\w+))?", after)
    if not call or not use:
        return False
    if call.group(1) in POOLS:
        return True
    if use.group(2) and only_sizes_pools(frame.f_code, use.group(2)):
        return True
    # A library usually has a function for this.
    return is_installed(frame) and not PROCESS_MODULES.isdisjoint(frame.f_globals)


def sched_getaffinity(original: "Callable[[int], set[int]]", pid: int) -> "set[int]":
    mask, frame = original(pid), sys._getframe(1).f_back
    if not frame or "len" not in frame.f_code.co_names or wants_node_count(frame):
        return mask
    place = frame.f_code, frame.f_lasti
    if place not in affinity_calls:
        affinity_calls[place] = counts_for_processes(frame)
    return set(range(tell())) if affinity_calls[place] else mask


def set_affinity(
    original: "Callable[[Any, Any], object]",
    process: object,
    cpus: "Iterable[int] | None",
) -> object:
    """A program may bind a worker to each CPU that it has counted. Real CPUs replace the missing ones."""
    wanted = None if cpus is None else list(cpus)
    try:
        return original(process, wanted)
    except (OSError, ValueError):
        if not wanted or not all(0 <= cpu < count for cpu in wanted):
            raise
    real = sorted(os.sched_getaffinity(0))
    return original(process, [real[cpu % len(real)] for cpu in wanted])


def patch_os(module: "ModuleType") -> None:
    replace(module, "cpu_count", cpu_count)
    replace(module, "process_cpu_count", cpu_count)
    replace(module, "sched_getaffinity", sched_getaffinity)
    replace(module, "sched_setaffinity", set_affinity)


def patch_psutil(module: "ModuleType") -> None:
    original = module.Process.cpu_affinity
    module.Process.cpu_affinity = lambda self, cpus=None: set_affinity(
        original, self, cpus
    )
    replace(module, "cpu_count", cpu_count)


def patch_loky(module: "ModuleType") -> None:
    replace(module, "cpu_count", loky_count)


# Other libraries build on these functions. The last ones read the limits of the node from files.
PATCHES: "dict[str, Callable[[ModuleType], None]]" = {
    "os": patch_os,
    "psutil": patch_psutil,
    "joblib.externals.loky.backend.context": patch_loky,
    "loky.backend.context": patch_loky,
    "pylint.lint.run": lambda it: replace(it, "_cpu_count", cpu_count),
    "snakemake.utils": lambda it: replace(it, "available_cpu_count", snakemake_count),
}
