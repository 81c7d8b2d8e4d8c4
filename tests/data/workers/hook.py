"""hook.py CASE checks the Python hook under mosrun --workers=3."""

import importlib
import os
import sys
import time


def no_poll():
    """eventlet removes this function."""
    import select

    del select.poll
    import multiprocessing.pool

    with multiprocessing.pool.Pool(1) as pool:
        assert pool._pool.adapter and pool.apply(abs, [-1]) == 1


def unread_result():
    """Natively, the thread that watches the workers spins meanwhile."""
    import multiprocessing

    def delay_next_result(_):
        pool.apply_async(abs, [0])
        pool._outqueue._reader.poll(None)
        clock, used = time.pthread_getcpuclockid(pool._worker_handler.ident), None
        while used != (used := time.clock_gettime_ns(clock)):
            time.sleep(0.5)

    with multiprocessing.Pool(1) as pool:
        pool.apply_async(abs, [0], callback=delay_next_result).get(60)


def changed_module():
    """The patch for this module fails after its first change."""
    import tempfile

    with tempfile.TemporaryDirectory() as directory:
        os.mkdir(directory + "/joblib")
        open(directory + "/joblib/__init__.py", "w").close()
        with open(directory + "/joblib/_parallel_backends.py", "w") as file:
            file.write("def cpu_count(): pass\nclass LokyBackend: effective_n_jobs = cpu_count\n")
            file.write("ThreadingBackend = MultiprocessingBackend = LokyBackend\n")
        sys.path.insert(0, directory)
        module = importlib.import_module("joblib._parallel_backends")
    assert module.LokyBackend.effective_n_jobs is module.cpu_count


def wrapped_finders():
    from types import SimpleNamespace

    sys.meta_path[:] = [SimpleNamespace(find_spec=it.find_spec) for it in sys.meta_path]
    importlib.import_module("multiprocessing.pool")


def eventlet():
    importlib.import_module("eventlet").monkey_patch()
    assert importlib.import_module("joblib").effective_n_jobs(-1) == 3


def gevent():
    importlib.import_module("gevent.monkey").patch_all()
    from concurrent.futures import ProcessPoolExecutor

    with ProcessPoolExecutor() as executor:
        assert executor.submit(abs, -1).result() == 1


def remote_task(marker):
    """The first call waits to be killed."""
    os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, 2)
    if not os.path.exists(marker):
        os.mkdir(marker)
        time.sleep(600)
    return os.open("/proc/self/whereami", os.O_CREAT)


def dask():
    import dask.multiprocessing
    from dask.distributed import Client

    sizes, executor = [], dask.multiprocessing.ProcessPoolExecutor
    dask.multiprocessing.ProcessPoolExecutor = lambda size, **rest: sizes.append(size) or executor(size, **rest)
    assert dask.delayed(abs)(-1).compute(scheduler="processes") == 1 and sizes == [3]
    with Client(host="127.0.0.1", dashboard_address="127.0.0.1:0") as client:
        assert list(client.nthreads().values()) == [1] * 3
        marker = os.environ["MOSIX_ROOT"] + "/waiting"
        future = client.submit(remote_task, marker)
        while not os.path.exists(marker):
            time.sleep(0.02)
        os.kill(int(os.popen("mosnative mos at 2 mosps").readlines()[1].split()[0]), 9)
        assert future.result() == 2


if __name__ == "__main__":
    globals()[sys.argv[1]]()
    print("ok")
