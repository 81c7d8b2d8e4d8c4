"""Checks which workers keep a thread count. Home has one CPU, a server has four, and N is 8."""

import ctypes
import multiprocessing
import os
import subprocess
from concurrent.futures import ProcessPoolExecutor

# It reads the variable as it is loaded: in the parent of forked workers, and early in the others.
OPENMP = ctypes.CDLL("libgomp.so.1")


def counts():
    """Those of the library, of a command, and of Python."""
    of_command = subprocess.check_output(["printenv", "OMP_NUM_THREADS"])
    return (
        OPENMP.omp_get_max_threads(),
        int(of_command),
        int(os.environ["OMP_NUM_THREADS"]),
    )


def in_pool(method, size, task=counts, *args):
    with ProcessPoolExecutor(size, multiprocessing.get_context(method)) as pool:
        return pool.submit(task, *args).result()


if __name__ == "__main__":
    kept, reduced = (4, 4, 4), (1, 1, 4)
    for method in multiprocessing.get_all_start_methods():
        assert (in_pool(method, 2), in_pool(method, 3)) == (kept, reduced), method
    with multiprocessing.get_context("fork").Pool(2) as pool:
        assert pool.apply(counts) == kept
    assert in_pool("fork", 2, in_pool, "fork", 1) == kept
    assert in_pool("fork", 2, in_pool, "fork", 2) == reduced
    assert counts() == reduced
    os.environ["OMP_NUM_THREADS"] = "5"
    assert in_pool("fork", 1) == (1, 1, 5)
    print("ok")
