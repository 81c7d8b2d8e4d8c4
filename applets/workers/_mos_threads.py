"""Limits the compute threads of numerical libraries to one node's CPUs.

All threads of a process run on one node, and these libraries' threads spin while they wait for each other.
"""

import os
import sys

import _mos_counts as counts

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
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


def limit(threads: "Any") -> "Any":
    """Leaves anything but a large integer unchanged."""
    is_large = str(threads).isdecimal() and counts.is_cluster_sized(int(threads))
    return len(counts.home_cpus) if is_large else threads


def limit_text(value: bytes) -> bytes:
    """OMP_NUM_THREADS may be a list."""
    parts = os.fsdecode(value).split(",")
    return os.fsencode(",".join(str(limit(it)) for it in parts))


def call_limited(
    original: "Callable[..., Any]", *args: object, **kwargs: object
) -> "Any":
    return original(*map(limit, args), **{k: limit(it) for k, it in kwargs.items()})


def put_variable(
    original: "Callable[[Any, Any], None]", name: "Any", value: "Any"
) -> None:
    original(name, value)
    name, value = os.fsencode(name), os.fsencode(value)
    if name in VARIABLES:
        os.unsetenv(REQUESTED + name)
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
            os.environb[name] = requested if limit_text(requested) == value else value


def patch_setters(module: "ModuleType") -> None:
    for name in SETTERS[module.__name__].split():
        counts.replace(module, name, call_limited)


def patch_threadpoolctl(module: "ModuleType") -> None:
    def limited(method: "Callable[..., object]") -> "Callable[..., object]":
        return lambda self, num_threads: method(self, limit(num_threads))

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
