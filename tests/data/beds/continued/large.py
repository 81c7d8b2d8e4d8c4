"""Eight workers each hold 300 MB until stage 1 is open."""

import hashlib
import multiprocessing
import random
import time
from pathlib import Path


def task(number):
    data = bytearray()
    for _ in range(300):
        data += random.Random(number).randbytes(1 << 20)
        sum(range(500_000))
    Path(f"holding.{number}").touch()
    while not Path("open.1").exists():
        time.sleep(0.5)
    return hashlib.md5(data).hexdigest()


with multiprocessing.get_context("fork").Pool(8) as pool:
    print(*pool.map(task, range(8), 1))
