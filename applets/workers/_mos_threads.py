"""Limits the compute threads of numerical libraries to one node's CPUs.

All threads of a process run on one node, and these libraries' threads spin while they wait for each other.
That node is home, except for the workers of a pool that leaves the servers enough CPUs.
"""

import os
import sys

import _mos_counts as counts

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from types import ModuleType
    from typing import Any

VARIABLES = (
    b"BLIS_NUM_THREADS",
    b"BLOSC_NTHREADS",
    b"GOTO_NUM_THREADS",
    b"MKL_NUM_THREADS",
    b"OMP_NUM_THREADS",
    b"OPENBLAS_NUM_THREADS",
    b"POLARS_MAX_THREADS",
    b"RAYON_NUM_THREADS",
    b"TF_NUM_INTRAOP_THREADS",
)
# With this prefix, a variable has the value from before the limit.
REQUESTED = b"MOS_REQUESTED_"
# In a worker and its commands: the size of its pool, times those of the pools around that.
POOL_WORKERS = "MOS_POOL_WORKERS"
# For a part of a library's name: its variables by precedence, and the names of its getters and setters.
OPENMP = (b"OMP_NUM_THREADS",), ("omp_get_max_threads",), ("omp_set_num_threads",)
OPENBLAS = [
    f"{a}openblas_%s_num_threads{b}" for a in ("", "scipy_") for b in ("", "64_")
]
LIBRARIES: "dict[str, tuple[Sequence[bytes], Sequence[str], Sequence[str]]]" = {
    **dict.fromkeys(["libgomp", "libiomp", "libomp"], OPENMP),
    "openblas": (
        (b"OPENBLAS_NUM_THREADS", b"GOTO_NUM_THREADS", b"OMP_NUM_THREADS"),
        [it % "get" for it in OPENBLAS],
        [it % "set" for it in OPENBLAS],
    ),
}
# For each module, the functions that take a number of threads.
SETTERS = {
    "blosc.toplevel": "set_nthreads",
    "blosc2.core": "set_nthreads",
    "cv2": "setNumThreads",
    "faiss": "omp_set_num_threads",
    "mkl": "set_num_threads set_num_threads_local domain_set_num_threads",
    "numcodecs.blosc": "set_nthreads",
    "numexpr.utils": "set_num_threads set_vml_num_threads",
    "pyarrow": "set_cpu_count",
    "tensorflow.python.framework.config": "set_intra_op_parallelism_threads",
    "torch": "set_num_threads set_num_interop_threads",
}
LIGHTGBM_NAMES = "n_jobs", "nthread", "nthreads", "num_thread", "num_threads"


def number(variable: str) -> int:
    value = os.environ.get(variable, "")
    return int(value) if value.isdecimal() else 0


server_cpus, workers = number("MOS_SERVER_CPUS"), number(POOL_WORKERS)
# For each variable, the value that the program has set, and the one that the C library has got.
values: "dict[bytes, tuple[bytes, bytes]]" = {}
has_called_setter = False


def limit_to_home(threads: "Any") -> "Any":
    """Leaves anything but a large integer unchanged."""
    is_large = str(threads).isdecimal() and counts.is_cluster_sized(int(threads))
    return len(counts.home_cpus) if is_large else threads


def limit(threads: "Any") -> "Any":
    wanted = int(threads) if str(threads).isdecimal() else 0
    fits = wanted <= server_cpus and 0 < workers * wanted <= counts.count
    return threads if fits else limit_to_home(threads)


def limit_text(value: bytes, rule: "Callable[[str], object]" = limit) -> bytes:
    """OMP_NUM_THREADS may be a list, whose numbers multiply."""
    parts = os.fsdecode(value).split(",")
    rule = rule if len(parts) == 1 else limit_to_home
    return os.fsencode(",".join(str(rule(it)) for it in parts))


def limit_argument(threads: "Any") -> "Any":
    global has_called_setter
    has_called_setter = True
    return limit(threads)


def call_limited(
    original: "Callable[..., Any]", *args: object, **kwargs: object
) -> "Any":
    named = {name: limit_argument(it) for name, it in kwargs.items()}
    return original(*map(limit_argument, args), **named)


def workers_with(pool_size: int) -> int:
    """The value of `workers` for those of a new pool, or 0 if it is unknown."""
    return pool_size * (workers if counts.is_in_worker() else 1)


def enter_pool(count: int) -> None:
    """Call in a new worker, with what workers_with() has returned in its parent."""
    global workers
    if not server_cpus:
        return
    workers, os.environ[POOL_WORKERS] = count, str(count)
    current = {k: it for k, it in values.items() if os.environb.get(k) == it[0]}
    changed = [name for name, it in current.items() if limit_text(it[0]) != it[1]]
    for name in changed:
        os.putenv(name, current[name][0])
    if changed and not has_called_setter:
        try:
            resize_libraries({name: it[1] for name, it in current.items()})
        except (AttributeError, ImportError, OSError, ValueError):
            pass  # They keep the count that they have.


def resize_libraries(before: "dict[bytes, bytes]") -> None:
    """The libraries that the parent has loaded have read these values of the variables."""
    with open("/proc/self/maps", errors="surrogateescape") as maps:
        paths = {it[it.index("/") :].rstrip("\n") for it in maps if ".so" in it}
    for path in paths:
        for part, (variables, getters, setters) in LIBRARIES.items():
            name = next((it for it in variables if it in before), None)
            if name and part in os.path.basename(path):
                ctypes = sys.modules["_mos_hook"].standard("ctypes")
                library = ctypes.CDLL(path, os.RTLD_NOLOAD)
                for getter, setter in zip(getters, setters):
                    get = getattr(library, getter, None)
                    if get and get() == int(before[name]):
                        getattr(library, setter)(int(values[name][1]))


def put_variable(
    original: "Callable[[Any, Any], None]", name: "Any", value: "Any"
) -> None:
    original(name, value)
    name, value = os.fsencode(name), os.fsencode(value)
    if name in VARIABLES:
        os.unsetenv(REQUESTED + name)
        values[name] = value, limit_text(value)
        if limit_text(value) != value:
            original(name, limit_text(value))
            original(REQUESTED + name, value)


def patch_os(module: "ModuleType") -> None:
    """Only the C library gets the limited values. The program may use os.environ as a count."""
    counts.replace(module, "putenv", put_variable)
    for environ in module.environ, module.environb:
        if "putenv" in vars(environ):  # Python 3.8 keeps its own reference.
            environ.putenv = module.putenv
    for name in VARIABLES:
        value, requested = os.environb.get(name), os.environb.pop(REQUESTED + name, b"")
        if value:
            is_limited = limit_text(requested, limit_to_home) == value
            os.environb[name] = requested if is_limited else value


def patch_setters(module: "ModuleType") -> None:
    for name in SETTERS[module.__name__].split():
        counts.replace(module, name, call_limited)


def patch_threadpoolctl(module: "ModuleType") -> None:
    def limited(method: "Callable[..., object]") -> "Callable[..., object]":
        return lambda self, num_threads: method(self, limit_argument(num_threads))

    for cls in list(vars(module).values()):
        if isinstance(cls, type) and "set_num_threads" in vars(cls):
            setattr(cls, "set_num_threads", limited(vars(cls)["set_num_threads"]))  # noqa: B010


def patch_numba_config(module: "ModuleType") -> None:
    """numba reads its settings again whenever the environment changes."""
    name, process = "NUMBA_NUM_THREADS", module._EnvReloader.process_environ
    default = len(counts.real_mask(0))

    def process_environ(self: object, environ: "dict[str, str]") -> None:
        process(self, {**environ, name: str(limit(environ.get(name, default)))})

    module._EnvReloader.process_environ = process_environ
    is_set = name in module._env_reloader.old_environ
    setattr(module, name, limit(getattr(module, name)) if is_set else default)


def patch_numba(module: "ModuleType") -> None:
    """numba rejects more threads than it has started. Compiled code can call its setter too."""
    functools = sys.modules["_mos_hook"].standard("functools")
    original = module.set_num_threads
    started, count = module.config.NUMBA_NUM_THREADS, counts.count

    def set_num_threads(n):  # type: ignore[no-untyped-def]
        original(started if started < n <= count else n)

    module.overload(set_num_threads)(lambda n: set_num_threads)
    functools.update_wrapper(set_num_threads, original, ("__doc__",))
    set_num_threads.__module__ = module.__name__
    set_num_threads.__qualname__ = "set_num_threads"
    vars(module)["set_num_threads"] = set_num_threads


def patch_lightgbm(module: "ModuleType") -> None:
    def format_limited(original: "Callable[[Any], str]", data: "Any") -> str:
        items = (data or {}).items()
        return original(
            {k: limit(it) if k in LIGHTGBM_NAMES else it for k, it in items}
        )

    for name in "_param_dict_to_str", "param_dict_to_str":
        counts.replace(module, name, format_limited)


def patch_fft(module: "ModuleType") -> None:
    counts.replace(module, "_workers", lambda original, it: limit(original(it)))


def patch_dask(module: "ModuleType") -> None:
    """Each thread of Dask's default scheduler holds a partition in memory."""
    vars(module)["CPU_COUNT"] = min(module.CPU_COUNT, len(counts.home_cpus))


PATCHES: "dict[str, Callable[[ModuleType], None]]" = {
    "dask.system": patch_dask,
    "lightgbm.basic": patch_lightgbm,
    "numba.core.config": patch_numba_config,
    "numba.np.ufunc.parallel": patch_numba,
    "os": patch_os,
    "scipy.fft._duccfft.helper": patch_fft,
    "scipy.fft._pocketfft.helper": patch_fft,
    "threadpoolctl": patch_threadpoolctl,
    **dict.fromkeys(SETTERS, patch_setters),
}
