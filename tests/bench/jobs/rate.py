"""Usage: rate.py WORKERS SECONDS pool|executor|joblib|dask call|command

Prints its workers' PIDs. For each line of input, it runs tasks for about SECONDS and prints their rate.
"""
import multiprocessing
import subprocess
import sys
import time
from concurrent.futures import ProcessPoolExecutor


def hex_by_command(number):
    return subprocess.run(["printf", "0x%x", str(number)], capture_output=True, text=True, check=True).stdout


def mapper(kind, workers):
    fork = multiprocessing.get_context("fork")
    if kind == "dask":
        import distributed

        client = distributed.Client()
        return lambda function, tasks: client.gather(client.map(function, tasks, pure=False))
    if kind == "joblib":
        import joblib

        return lambda function, tasks: joblib.Parallel(workers, batch_size=1)(map(joblib.delayed(function), tasks))
    if kind == "executor":
        return ProcessPoolExecutor(workers, fork).map
    pool = fork.Pool(workers)
    return lambda function, tasks: pool.map(function, tasks, 1)


workers, seconds = int(sys.argv[1]), float(sys.argv[2])
task = {"call": hex, "command": hex_by_command}[sys.argv[4]]
run, count = mapper(sys.argv[3], workers), 8 * workers
list(run(time.sleep, [0.1] * workers))
print(*[it.pid for it in multiprocessing.active_children()], flush=True)
for _ in sys.stdin:
    began = time.monotonic()
    results = list(run(task, range(count)))
    rate = count / (time.monotonic() - began)
    assert results == list(map(hex, range(count))), "wrong results"
    count = max(8 * workers, int(rate * seconds))
    print(rate, flush=True)
