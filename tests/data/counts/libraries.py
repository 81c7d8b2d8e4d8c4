"""libraries.py checks real libraries under mosrun --workers=N. N must exceed the node's CPUs by 3."""

import multiprocessing
import os
import posix

import dask.system
import joblib
import loky
import multiprocess
import numba
import numexpr
import pathos.pools
import pebble
import psutil
import pylint.lint.run
import sklearn.cluster  # noqa: F401
import snakemake.cli
import snakemake.utils
import threadpoolctl

N = int(os.environ["MOS_WORKERS"])
NODE = len(posix.sched_getaffinity(0))


def counts():
    return {
        psutil.cpu_count(),
        psutil.cpu_count(logical=False),
        joblib.cpu_count(),
        joblib.cpu_count(only_physical_cores=True),
        loky.cpu_count(),
        multiprocess.cpu_count(),
        pylint.lint.run._cpu_count(),
    }


def in_worker():
    with loky.ProcessPoolExecutor() as nested:
        assert nested.submit(abs, -1).result() == 1 and len(nested._processes) == NODE
    assert int(os.environ["OMP_NUM_THREADS"]) <= NODE
    return counts()


@numba.njit
def set_threads(threads):
    numba.set_num_threads(threads)


def compute_threads():
    for setter in numba.set_num_threads, set_threads:
        for threads, expected in (1, 1), (N, NODE):
            setter(threads)
            assert numba.get_num_threads() == expected
    numexpr.set_num_threads(N)
    assert numexpr.get_num_threads() == NODE
    with threadpoolctl.threadpool_limits(N):
        info = threadpoolctl.threadpool_info()
    assert {(it["user_api"], it["num_threads"]) for it in info} == {
        ("blas", NODE),
        ("openmp", NODE),
    }


if __name__ == "__main__":
    assert counts() == {N}
    assert joblib.Parallel(2)([joblib.delayed(in_worker)()]) == [{N}]
    assert (
        loky.ProcessPoolExecutor()._max_workers
        == pebble.ProcessPool()._context.workers
        == N
    )
    with multiprocess.Pool():
        assert len(multiprocess.active_children()) == N
    assert dask.system.CPU_COUNT <= NODE
    assert (
        pebble.ThreadPool()._context.workers == pathos.pools.ThreadPool().nthreads == N
    )
    with joblib.Parallel(joblib.cpu_count(), prefer="threads") as threads:
        assert len(threads._backend._get_pool()._pool) == NODE
    compute_threads()
    assert (
        len(psutil.cpu_percent(percpu=True))
        == len(psutil.Process().cpu_affinity())
        == N
    )
    psutil.Process().cpu_affinity([multiprocessing.cpu_count() - 1])
    assert len(psutil.Process().cpu_affinity()) == 1

    assert snakemake.utils.available_cpu_count() == N
    assert loky.ProcessPoolExecutor()._max_workers == N
    assert snakemake.cli.parse_cores("all") == N
    assert loky.ProcessPoolExecutor()._max_workers == N
    print("ok")
