"""start.py joblib|spawn COUNT [dask] prints a result once COUNT remote workers have each done a task."""

import multiprocessing
import os
import sys
import time


def fit():
    from sklearn.svm import SVC

    points = [[n % 7, n % 5] for n in range(70)]
    return int(SVC().fit(points, [x > y for x, y in points]).support_.sum())


def group():
    import pandas

    table = pandas.DataFrame({"key": [n % 7 for n in range(70)], "value": range(70)})
    return int(table.groupby("key").value.sum().max())


def is_remote():
    if os.environ["MOSIX_ROOT"] != os.environ["HOME_ROOT"]:
        return True
    try:
        return os.open("/proc/self/whereami", os.O_CREAT) != 0
    except OSError:
        return False


def task(kind):
    result = fit() if kind == "joblib" else group()
    time.sleep(0.5)
    # Dask's workers have the same pid in their namespaces, and copy this module for each task.
    return result, is_remote() and vars(sys).setdefault("worker", os.urandom(8))


def results(kind, tasks):
    if sys.argv[3:]:
        import distributed

        futures = distributed.Client().map(task, tasks, pure=False)
        return (it.result() for it in distributed.as_completed(futures))
    if kind == "joblib":
        from joblib import Parallel, delayed

        return Parallel(-1, return_as="generator_unordered")(map(delayed(task), tasks))
    return multiprocessing.get_context("spawn").Pool().imap_unordered(task, tasks)


if __name__ == "__main__":
    kind, count, workers = sys.argv[1], int(sys.argv[2]), set()
    expected, _ = task(kind)
    for result, worker in results(kind, [kind] * 2000):
        assert result == expected, result
        workers |= {worker} - {False}
        if len(workers) == count:
            print(result, flush=True)
            sys.stdin.read()
