"""Computes in a pool until job.end exists, and sleeps while job.pause exists.

Each task appends a line to job.lines.
"""

import multiprocessing
import os
import subprocess
import time
from pathlib import Path


def task(number):
    sum(range(1_000_000))
    with open("job.lines", "a") as lines:
        lines.write(f"{number}\n")


count, size = 0, os.cpu_count()
with multiprocessing.get_context("fork").Pool() as pool:
    while not Path("job.end").exists():
        if Path("job.pause").exists():
            Path("job.paused").touch()
            time.sleep(0.1)
            continue
        pool.map(task, range(count, count + 2 * size), 1)
        count += 2 * size
if sorted(map(int, Path("job.lines").read_text().split())) == list(range(count)):
    print(size, "workers ran each task once")
command = Path(os.environ["MOSIX_ROOT"], "bin/mos")
subprocess.run([command, "ps"], stdout=subprocess.DEVNULL, check=True)
print("mos ps works")
