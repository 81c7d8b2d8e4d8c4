"""Usage: sleepers.py pool|joblib WORKERS

Runs tasks of ten seconds in a pool of the default size, until the file "stop" exists. Appends the worker's
PID to the file "pids" for each task. Fails if a result is wrong or missing.
"""

import hashlib
import multiprocessing
import os
import sys
import threading
import time


def answer(number):
    return hashlib.sha256(b"%d" % number).digest() * 32


def task(number):
    time.sleep(10)
    sum(range(100_000))
    return number, answer(number), os.getpid()


def main(kind, workers):
    given, room = [], threading.Semaphore(workers + workers // 8)

    def numbers():
        while (kind == "joblib" or room.acquire()) and not os.path.exists("stop"):
            given.append(len(given))
            yield given[-1]

    if kind == "joblib":
        from joblib import Parallel, delayed

        results = Parallel(-1, return_as="generator_unordered")(
            map(delayed(task), numbers())
        )
    else:
        pool = multiprocessing.get_context("fork").Pool()
        results = pool.imap_unordered(task, numbers())
    done = []
    with open("pids", "a", buffering=1) as pids:
        for number, data, pid in results:
            assert data == answer(number), "wrong result"
            done.append(number)
            room.release()
            print(pid, file=pids)
    assert sorted(done) == given, "missing results"


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
