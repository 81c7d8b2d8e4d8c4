"""Usage: allocated.py single SECONDS | lines | joblib [dask]

The jobs of up_sbatch_figures.sh. Each checks its own result.
"""

import multiprocessing
import os
import sys
import time
from pathlib import Path

PAGE, PAGES, TASKS = 4096, 128_000, 2000


def single(seconds):
    """Holds 500 MB, dirties about 10 MB a second, and reports its pause at each migration."""
    memory, steps, pauses = bytearray(b"\1") * (PAGE * PAGES), 0, {}
    last = time.monotonic()
    while time.process_time() < seconds:
        longest = 0
        for _ in range(1000):
            memory[steps % PAGES * PAGE] += sum(range(20_000)) > 0
            steps, before, last = steps + 1, last, time.monotonic()
            longest = max(longest, last - before)
        count = os.open("/proc/self/nmigs", os.O_CREAT, 0)
        pauses[count] = max(pauses.get(count, 0), round(longest, 2))
    assert sum(memory[::PAGE]) == PAGES + steps
    assert memory.count(1) == PAGE * PAGES - min(steps, PAGES)
    print("longest pause by migration count:", pauses)


def append(number):
    sum(range(4_000_000))
    with open("lines", "a") as file:
        file.write(f"{number}\n")


def lines():
    with multiprocessing.Pool() as pool:
        pool.map(append, range(TASKS), 1)
    assert sorted(map(int, Path("lines").read_text().split())) == list(range(TASKS))
    print("each line once")


def with_joblib(uses_dask):
    import joblib

    if uses_dask:
        from dask_jobqueue import SLURMCluster

        cluster = SLURMCluster(
            cores=1,
            memory="1GB",
            walltime="2",
            scheduler_options={"host": "10.88.0.1", "dashboard_address": None},
        )
        cluster.scale(jobs=2)
        client = cluster.get_client()
        client.wait_for_workers(1)
    size = 20_000_000
    with joblib.parallel_backend("dask" if uses_dask else "loky"):
        calls = (joblib.delayed(sum)(range(size)) for _ in range(100))
        assert joblib.Parallel(n_jobs=-1)(calls) == [size * (size - 1) // 2] * 100


if __name__ == "__main__":
    if sys.argv[1] == "single":
        single(float(sys.argv[2]))
    elif sys.argv[1] == "lines":
        lines()
    else:
        with_joblib("dask" in sys.argv)
