"""Usage: loss.py long|short|append|memory|command|joblib

Runs tasks until the file "lost" exists, and a few more. Fails if a result is wrong, or if a task's line
is missing from the file "lines". Prints how many lines are there twice.
"""

import multiprocessing
import os
import subprocess
import sys
import time

block = bytearray()


def task(kind, number):
    end = time.process_time() + (0.02 if kind == "short" else 0.5)
    while time.process_time() < end:
        sum(range(2000))
    if kind == "append":
        with open("lines", "a") as file:
            print(number, file=file)
    if kind == "memory":
        block[:] = os.urandom(100_000_000)
    if kind == "command":
        return int(subprocess.check_output(["expr", "1", "+", str(number)])) - 1
    return number


def main(kind):
    if kind == "joblib":
        import joblib

        def run(tasks):
            return joblib.Parallel(-1)(joblib.delayed(task)(*it) for it in tasks)
    else:
        pool = multiprocessing.Pool()

        def run(tasks):
            return pool.starmap(task, tasks, 1)

    count, is_last = 0, False
    while not is_last:
        is_last = os.path.exists("lost")
        numbers = list(range(count, count + (200 if kind == "short" else 8)))
        assert run([(kind, it) for it in numbers]) == numbers, "wrong results"
        count += len(numbers)
    lines = list(range(count))
    if kind == "append":
        with open("lines") as file:
            lines = list(map(int, file))
    assert set(lines) == set(range(count)), "wrong results"
    print(len(lines) - count)


if __name__ == "__main__":
    main(sys.argv[1])
