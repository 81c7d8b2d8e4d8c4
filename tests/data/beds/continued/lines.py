"""Each of 2,000 tasks appends a line."""

import hashlib
import multiprocessing
from pathlib import Path

from gates import compute_until_open


def task(number):
    compute_until_open(number // 500)
    with open("lines", "a") as lines:
        print(number, sum(range(number * 100)), file=lines)


Path("lines").write_text("")
with multiprocessing.get_context("fork").Pool() as pool:
    pool.map(task, range(2000), 1)
lines = sorted(Path("lines").read_text().splitlines())
print(len(lines), hashlib.md5("".join(lines).encode()).hexdigest())
