"""Usage: slow_pool.py TASKS SECONDS. Two workers run tasks of this much CPU time.

Once the file "chatty" exists, the tasks make frequent syscalls.
"""
import multiprocessing
import os
import sys
import time


def task(number):
    end = time.process_time() + float(sys.argv[2])
    chatty = os.path.exists("chatty")
    while time.process_time() < end:
        sum(range(200 if chatty else 500_000))
        if chatty:
            os.utime(".")
    return number


with multiprocessing.get_context("fork").Pool(2) as pool:
    tasks = list(range(int(sys.argv[1])))
    assert pool.map(task, tasks, 1) == tasks
