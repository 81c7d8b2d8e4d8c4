"""Usage: gain.py ADDITIONS STEPS KILOBYTES TASKS

Runs a pool's tasks one at a time, each with an argument of that size. Prints a checksum, and the seconds
that the steps would have taken without interruptions. Without arguments, it prints the number of
additions that take a millisecond.
"""

import multiprocessing
import os
import random
import statistics
import sys
import time
import zlib


def task(argument):
    additions, steps, data = argument
    times, total = [], 0
    for _ in range(steps):
        began = time.monotonic()
        total += sum(range(additions))
        times.append(time.monotonic() - began)
    return zlib.crc32(data, total % 2**32), times


if __name__ == "__main__":
    if len(sys.argv) == 1:
        print(round(50 / statistics.median(task((50_000, 1000, b""))[1])))
        sys.exit()
    additions, steps, kilobytes, count = map(int, sys.argv[1:])
    data = random.Random(0).randbytes(1000 * kilobytes)
    # Workers that shared a CPU would interrupt most steps.
    with multiprocessing.Pool(int(os.environ.get("MOS_WORKERS", "1"))) as pool:
        results = list(pool.imap(task, [(additions, steps, data)] * count))
    times = [it for result in results for it in result[1]]
    # The machine's speed changes within seconds.
    parts = [times[at : at + 100] for at in range(0, len(times), 100)]
    seconds = sum(len(it) * statistics.median(it) for it in parts)
    print(sum(it[0] for it in results), seconds)
