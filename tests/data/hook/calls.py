"""calls.py CASE uses joblib several times, under mosrun --workers=6 with one home CPU."""

import collections
import multiprocessing
import os
import signal
import subprocess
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


def broker_counts():
    """Counts the messages that the broker gets, by their flags."""
    broker, counts = sys.modules["_mos_broker"].Broker, collections.Counter()
    serve = broker.serve

    def count_and_serve(self, worker, flags, payload):
        counts[flags] += 1
        serve(self, worker, flags, payload)

    broker.serve = count_and_serve
    return counts


def at_home():
    """However slow the parent is, a task is queued while the previous one runs."""
    with loky.ProcessPoolExecutor(1) as executor:
        executor.submit(int).result()
        counts, order = broker_counts(), []
        futures = [executor.submit(time.sleep, 0.002) for _ in range(200)]
        for future in futures:
            future.add_done_callback(order.append)
    assert order == futures
    assert sum(counts.values()) < 100, counts


def migrate_at_queue():
    """The worker migrates once it has read its next task from the pool's queue."""
    client = sys.modules["_mos_tasks"].Client
    read = client.read_queue

    def read_and_migrate(self):
        while not (message := read(self)):
            pass
        os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, 2)
        return message

    client.read_queue = read_and_migrate
    print("finished")


def wait_if_remote():
    """The working directory shows that it waits, without being an effect."""
    if os.open("/proc/self/whereami", os.O_CREAT):
        os.chdir("/")
        time.sleep(600)
    return "repeated"


def leaves_home():
    with loky.ProcessPoolExecutor(1) as executor:
        executor.submit(int)
        executor.submit(migrate_at_queue)
        future = executor.submit(wait_if_remote)
        (worker,) = multiprocessing.active_children()
        while os.readlink(f"/proc/{worker.pid}/cwd") != "/":
            time.sleep(0.02)
        listing = subprocess.check_output(["mosnative", "mos", "at", "2", "mosps"])
        os.kill(int(listing.splitlines()[1].split()[0]), signal.SIGKILL)
        assert future.result() == "repeated"


if __name__ == "__main__":
    os.environ.pop("OMP_NUM_THREADS", None)
    globals()[sys.argv[1]]()
    print("ok")
