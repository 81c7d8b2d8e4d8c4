"""The view counts all results of pools that stay open, even if home is slow to take the count."""

import json
import subprocess
import sys

from client import get, until

JOB = """
import concurrent.futures, multiprocessing, os, sys, time
def slow_open(path, *args, open=os.open, **options):
    if path == "/proc/self/mosfinished":
        time.sleep(0.5)
    return open(path, *args, **options)
os.open = slow_open
with multiprocessing.Pool(2) as pool:
    pool.apply_async(time.sleep, [1000])
    for count in 100, 1:
        pool.map(abs, range(count), 1)
        input()
with concurrent.futures.ProcessPoolExecutor(2) as pool:
    list(pool.map(abs, range(20)))
    input()
"""


def tasks():
    return [it["tasks"] for it in json.loads(get("/api/jobs")) if it["pid"] == job.pid]


command = ["mosrun", "--workers", sys.executable, "-c", JOB]
with subprocess.Popen(command, stdin=subprocess.PIPE, bufsize=0) as job:
    for count in 100, 101, 121:
        until(f"{count} tasks", lambda count=count: tasks() == [count])
        job.stdin.write(b"\n")
assert job.returncode == 0
