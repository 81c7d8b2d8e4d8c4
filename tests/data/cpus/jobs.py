"""Usage: jobs.py primes|sklearn [FILE]

Prints the result of a parallel job. A worker that has computed remotely creates FILE, and waits to
be recovered at home.
"""

import ctypes
import os
import sys
import time
from multiprocessing import Pool
from pathlib import Path


def is_remote():
    return ctypes.CDLL(None).open(b"/proc/self/whereami", 0) > 0


def before_loss(marker, compute):
    """Repeats `compute` until some worker has done it remotely."""
    while True:
        was_remote = bool(marker) and is_remote()
        if was_remote:
            # The emulated server is so slow that the worker might be sent back.
            os.open("/proc/self/lock", os.O_WRONLY | os.O_CREAT, 1)
        result = compute()
        if was_remote and is_remote():
            Path(marker).touch()
        if not marker or os.path.exists(marker):
            break
    while marker and is_remote():
        sum(range(1_000_000))
        time.sleep(0.2)
    return result


def primes(index, marker):
    numbers = range(2 + index * 5000, 5002 + index * 5000)

    def count():
        return sum(all(n % d for d in range(2, int(n**0.5) + 1)) for n in numbers)

    return before_loss(marker, count)


def fit(index, marker):
    data = numpy.random.default_rng(index).random((200, 20))
    before = before_loss(
        marker, lambda: LogisticRegression().fit(data, data[:, 0] > 0.5).coef_
    )
    after = LogisticRegression().fit(data, data[:, 1] > 0.5).coef_
    return float((before @ after.T).sum())


if __name__ == "__main__":
    if sys.argv[1] == "sklearn":
        import numpy
        from sklearn.linear_model import LogisticRegression
    tasks = [(index, "".join(sys.argv[2:])) for index in range(8)]
    with Pool() as pool:
        print(pool.starmap(fit if sys.argv[1] == "sklearn" else primes, tasks, 1))
