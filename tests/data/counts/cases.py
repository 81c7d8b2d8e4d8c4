"""cases.py CASE checks the counts and pool sizes under mosrun --workers=N. N must exceed the node's CPUs by 3."""

import importlib
import multiprocessing
import multiprocessing.pool
import os
import pickle
import subprocess
import sys
import tempfile
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor

N = int(os.environ["MOS_WORKERS"])
MASK = os.sched_getaffinity(0)
NODE = len(MASK)
DEFAULT_SIZES = {NODE, os.sysconf("SC_NPROCESSORS_ONLN")}
AT_IMPORT = os.cpu_count()
PRINT_SIZE = (
    "import concurrent.futures as it; print(it.ProcessPoolExecutor()._max_workers)"
)


def size(workers=None):
    return ProcessPoolExecutor(workers)._max_workers


def counts():
    return {
        AT_IMPORT,
        os.cpu_count(),
        getattr(os, "process_cpu_count", os.cpu_count)(),
        multiprocessing.cpu_count(),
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
        assert pool._processes in DEFAULT_SIZES


def affinity():
    assert len(os.sched_getaffinity(0)) == NODE < N
    assert ProcessPoolExecutor(len(os.sched_getaffinity(0)))._max_workers == N
    assert (
        ProcessPoolExecutor(
            max_workers=len(os.sched_getaffinity(os.getpid()))
        )._max_workers
        == N
    )
    cpus = len(os.sched_getaffinity(0))
    assert ProcessPoolExecutor(cpus)._max_workers == N
    parts = len(os.sched_getaffinity(0))
    assert ProcessPoolExecutor(parts)._max_workers == parts == NODE
    assert ThreadPoolExecutor(len(os.sched_getaffinity(0)))._max_workers == NODE
    mask = os.sched_getaffinity(0)
    assert ProcessPoolExecutor(len(mask))._max_workers == NODE
    os.sched_setaffinity(0, {os.cpu_count() - 1})
    assert len(os.sched_getaffinity(0)) == 1 and os.sched_getaffinity(0) <= MASK


def unknown_library():
    source = "import os\ndef jobs(): return len(os.sched_getaffinity(0))\ndef num_threads(): return os.cpu_count()\n"
    with tempfile.TemporaryDirectory(suffix="-packages") as directory:
        for name, prefix in ("forks", "import subprocess\n"), ("computes", ""):
            with open(f"{directory}/{name}.py", "w") as file:
                file.write(prefix + source)
        sys.path.insert(0, directory)
        forks, computes = map(importlib.import_module, ["forks", "computes"])
    assert (forks.jobs(), computes.jobs()) == (N, NODE)
    assert forks.num_threads() in DEFAULT_SIZES
    assert eval("os.cpu_count()", {"os": os, "__name__": "tables"}) == N
    command = [sys.executable, "-c", "import os; print(os.cpu_count())"]
    environment = dict(os.environ, PYTHONPATH="elsewhere")
    assert int(subprocess.check_output(command, env=environment)) == N


def report(results, done):
    results.put(size())
    done.wait()


def other_stage(results, done):
    report(results, done)


def child():
    """Only a process that has a sibling of its own kind is taken for a worker."""
    for method in multiprocessing.get_all_start_methods():
        context = multiprocessing.get_context(method)
        results, done, sizes = context.Queue(), context.Event(), []
        for target in report, other_stage, report:
            context.Process(target=target, args=(results, done)).start()
            sizes.append(results.get())
        done.set()
        for process in multiprocessing.active_children():
            process.join()
        assert sizes[:2] == [N, N] and sizes[2] in DEFAULT_SIZES, (method, sizes)
    with ProcessPoolExecutor(1) as pool:
        assert pool.submit(size).result() == N


def nested_sizes():
    default, of_program = (
        size(),
        int(subprocess.check_output([sys.executable, "-c", PRINT_SIZE])),
    )
    assert {default, of_program} <= DEFAULT_SIZES
    assert size(os.cpu_count()) == size(os.cpu_count() - 1) == NODE
    assert size(N + 5) == N + 5
    with multiprocessing.Manager() as manager:
        manager.Barrier(N)
    assert size(os.cpu_count()) == N


def nested():
    with ProcessPoolExecutor(2) as pool:
        pool.submit(nested_sizes).result()


if __name__ == "__main__":
    globals()[sys.argv[1]]()
    print("ok")
