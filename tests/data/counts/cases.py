"""cases.py CASE checks the counts and pool sizes under mosrun --workers=N. N must exceed the node's CPUs by 3."""

import ctypes
import importlib
import multiprocessing
import multiprocessing.pool
import os
import pickle
import posix
import subprocess
import sys
import tempfile
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor

N = int(os.environ["MOS_WORKERS"])
MASK = posix.sched_getaffinity(0)
NODE = len(MASK)
DEFAULT_SIZES = {NODE, os.sysconf("SC_NPROCESSORS_ONLN")}
AT_IMPORT = os.cpu_count()


def size(workers=None):
    return ProcessPoolExecutor(workers)._max_workers


def counts():
    return {
        AT_IMPORT,
        os.cpu_count(),
        getattr(os, "process_cpu_count", os.cpu_count)(),
        multiprocessing.cpu_count(),
        len(os.sched_getaffinity(0)),
    }


def same_everywhere():
    os.environ.clear()
    assert counts() == {N}
    for method in multiprocessing.get_all_start_methods():
        with multiprocessing.get_context(method).Pool(1) as pool:
            assert pool.apply(counts) == {N}, method


def like_builtins():
    class Holder:
        count = os.cpu_count

    assert Holder().count() == N
    assert pickle.loads(pickle.dumps(os.cpu_count)) is os.cpu_count


def threads():
    assert ThreadPoolExecutor()._max_workers in {
        min(32, it + 4) for it in DEFAULT_SIZES
    }
    with multiprocessing.pool.ThreadPool() as pool:
        assert len(pool._pool) in DEFAULT_SIZES


def affinity():
    cpus = sorted(os.sched_getaffinity(0))
    assert len(cpus) == N and MASK <= set(cpus)
    for cpu in [*cpus, N - 1]:
        os.sched_setaffinity(0, {cpu})
        (real,) = posix.sched_getaffinity(0)
        assert os.sched_getaffinity(os.getpid()) == {cpu}
        assert real == cpu if cpu in MASK else real in MASK
    os.sched_setaffinity(0, cpus)
    assert posix.sched_getaffinity(0) == MASK


def variable():
    """The values for Python code and for a native library."""
    getenv = ctypes.CDLL(None).getenv
    getenv.restype = ctypes.c_char_p
    return int(os.environ["OMP_NUM_THREADS"]), int(getenv(b"OMP_NUM_THREADS"))


def thread_variables():
    assert variable() == (N, NODE) and int(subprocess.check_output("nproc")) == N
    for value, limited in (N - 1, NODE), (NODE, NODE), (3, 3):
        os.environ["OMP_NUM_THREADS"] = str(value)
        with multiprocessing.get_context("spawn").Pool(1) as pool:
            assert variable() == pool.apply(variable) == (value, limited)


def unknown_library():
    source = "import os\ndef jobs(): return len(os.sched_getaffinity(0))\ndef num_threads(): return os.cpu_count()\n"
    with tempfile.TemporaryDirectory(suffix="-packages") as directory:
        for name, prefix in ("forks", "import subprocess\n"), ("computes", ""):
            with open(f"{directory}/{name}.py", "w") as file:
                file.write(prefix + source)
        sys.path.insert(0, directory)
        forks, computes = map(importlib.import_module, ["forks", "computes"])
    assert forks.jobs() == computes.jobs() == forks.num_threads() == N
    assert eval("os.cpu_count()", {"os": os, "__name__": "tables"}) == N
    command = [sys.executable, "-c", "import os; print(os.cpu_count())"]
    environment = dict(os.environ, PYTHONPATH="elsewhere")
    assert int(subprocess.check_output(command, env=environment)) == N


def report(results):
    results.put(size())


def child():
    for method in multiprocessing.get_all_start_methods():
        context = multiprocessing.get_context(method)
        results = context.Queue()
        process = context.Process(target=report, args=(results,))
        process.start()
        assert results.get() == N, method
        process.join()
    with ProcessPoolExecutor(2) as pool:
        sizes = [3, N - 1, N, N + 5]
        assert list(pool.map(size, [None, *sizes])) == [N, *sizes]


if __name__ == "__main__":
    globals()[sys.argv[1]]()
    print("ok")
