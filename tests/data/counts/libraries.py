"""libraries.py checks real libraries under mosrun --workers=N. N must exceed the node's CPUs by 3."""

import multiprocessing
import os

import dask.system
import joblib
import loky
import multiprocess
import pathos.pools
import pebble
import psutil
import pylint.lint.run
import snakemake.cli
import snakemake.utils

N = int(os.environ["MOS_WORKERS"])
NODE = len(os.sched_getaffinity(0))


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
    assert loky.ProcessPoolExecutor()._max_workers <= NODE
    assert int(os.environ["OMP_NUM_THREADS"]) <= NODE
    return counts()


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
        pebble.ThreadPool()._context.workers == pathos.pools.ThreadPool().nthreads < N
    )
    assert (
        joblib.Parallel(joblib.cpu_count(), prefer="threads")._initialize_backend()
        <= NODE
    )
    psutil.Process().cpu_affinity([multiprocessing.cpu_count() - 1])
    assert len(psutil.Process().cpu_affinity()) == 1

    assert snakemake.utils.available_cpu_count() == N
    assert loky.ProcessPoolExecutor()._max_workers == N
    assert snakemake.cli.parse_cores("all") == N
    assert loky.ProcessPoolExecutor()._max_workers <= NODE
    print("ok")
