"""Prints the sizes of the standard library's process pools, then those that must not change."""
import multiprocessing.pool
import os
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor


def default_size():
    return ProcessPoolExecutor()._max_workers


def started():
    with multiprocessing.Pool():
        return len(multiprocessing.active_children())


if __name__ == "__main__":
    with multiprocessing.Pool() as pool:
        print(len(multiprocessing.active_children()), default_size(), multiprocessing.cpu_count())
    with ProcessPoolExecutor(1) as outer:
        nested = outer.submit(started).result()
    with multiprocessing.Pool(1) as explicit, multiprocessing.pool.ThreadPool() as threads:
        print(nested, explicit._processes, threads._processes, ThreadPoolExecutor()._max_workers,
              os.cpu_count(), len(os.sched_getaffinity(0)), os.environ.get("OMP_NUM_THREADS"))
