"""Pools whose worker is killed on node 2 of a playground."""
import concurrent.futures as futures
import multiprocessing
import os
import signal
import struct
import subprocess
import sys
import threading
import time

context = multiprocessing.get_context(sys.argv[1])


def task(half_message):
    """Waits remotely, with the lock of the result queue."""
    frame = sys._getframe()
    while not {"outqueue", "result_queue"} & set(frame.f_locals):
        frame = frame.f_back
    results = frame.f_locals.get("outqueue") or frame.f_locals["result_queue"]
    results._wlock.acquire()
    os.write(results._writer.fileno(), struct.pack("!i", 1000) * half_message)
    os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, 2)
    open("waiting", "w").close()
    signal.pause()


def kill_guest():
    while not os.path.exists("waiting"):
        time.sleep(0.02)
    os.remove("waiting")
    listing = subprocess.check_output("mosnative mos at 2 mosps".split(), text=True)
    os.kill(int(listing.splitlines()[1].split()[0]), signal.SIGKILL)


def fails(name, function, *args):
    try:
        function(*args)
    except Exception as error:
        assert type(error).__name__ == name, repr(error)
    else:
        raise AssertionError("no " + name)


def submit_and_join(pool):
    pool.apply_async(task, [False], error_callback=errors.append)
    pool.close()
    pool.join()


if __name__ == "__main__":
    errors = []
    for use in lambda it: it.map(task, [True] * 9), lambda it: list(it.imap(task, [False])), submit_and_join:
        with context.Pool(2) as pool:
            threading.Thread(target=kill_guest).start()
            fails("WorkerLostError", use, pool)
            fails("ValueError" if errors else "WorkerLostError", pool.apply, abs, [1])
        pool.join()
    assert len(errors) == 1

    with futures.ProcessPoolExecutor(2, context) as executor:
        future = executor.submit(task, True)
        kill_guest()
        fails("BrokenProcessPool", future.result)

    # As without mos, a worker that the program kills is replaced.
    with context.Pool(1) as pool:
        pool.apply_async(signal.raise_signal, [signal.SIGKILL])
        assert pool.apply(abs, [-1]) == 1
