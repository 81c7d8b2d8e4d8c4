"""calls.py CASE uses joblib several times, under mosrun --workers=6 with one home CPU."""

import multiprocessing
import os
import sys
import tempfile
import time

sys.modules["numpy"] = None  # joblib starts faster without it.
import joblib
from joblib.externals import loky

TOP = os.getcwd()


def enter(phase):
    os.makedirs(f"{TOP}/{phase}", exist_ok=True)
    os.chdir(f"{TOP}/{phase}")
    os.environ["PHASE"] = phase


def meet(directory, count):
    """Returns this worker's state once all workers have a task."""
    os.mkdir(f"{directory}/{os.getpid()}")
    while len(os.listdir(directory)) < count:
        time.sleep(0.02)
    place = os.path.basename(os.getcwd()) if os.stat(".").st_nlink else "removed"
    return f"{place} {os.environ['PHASE']} {os.getenv('OMP_NUM_THREADS')}"


def with_joblib(count):
    with tempfile.TemporaryDirectory() as it:
        calls = [joblib.delayed(meet)(it, count)] * count
        return sorted(joblib.Parallel(count, batch_size=1)(calls))


def with_loky(executor, count):
    with tempfile.TemporaryDirectory() as it:
        return sorted(executor.map(meet, [it] * count, [count] * count))


def renewed():
    """On six CPUs, two workers get three threads each, and four or five get one."""
    enter("a")
    assert with_joblib(2) == ["a a 1"] * 2
    enter("b")
    assert with_joblib(4) == ["b b 1"] * 4
    enter("c")
    assert with_joblib(5) == ["b b 1"] * 4 + ["c c 1"]
    os.rmdir(TOP + "/a")


def after_timeout():
    enter("a")
    executor = loky.get_reusable_executor(2, timeout=0.5)
    assert executor.submit(abs, -1).result() == 1
    while multiprocessing.active_children():
        time.sleep(0.02)
    enter("b")
    os.rmdir(TOP + "/a")
    assert loky.get_reusable_executor(4, timeout=0.5) is executor
    assert with_loky(executor, 4) == ["b b None"] * 4


def delayed():
    """In a worker, a default pool starts with one process."""
    os.environ["MOS_IN_WORKER"] = "1"
    enter("a")
    with loky.ProcessPoolExecutor() as executor:
        executor.submit(int).result()
        assert len(multiprocessing.active_children()) == 1
        enter("b")
        os.rmdir(TOP + "/a")
        assert with_loky(executor, 6) == ["removed a None"] * 6


if __name__ == "__main__":
    os.environ.pop("OMP_NUM_THREADS", None)
    globals()[sys.argv[1]]()
    print("ok")
