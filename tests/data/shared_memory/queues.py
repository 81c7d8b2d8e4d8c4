"""Usage: queues.py START_METHOD CASE...

Queues and pools with remote workers. Outside mosrun, or with SHAKEN set, nothing migrates itself.
"""
import importlib
import os
import queue
import signal
import subprocess
import sys
import time

mp = importlib.import_module(os.getenv("PACKAGE", "multiprocessing"))
ROUTED = "MOSIX_ROOT" in os.environ and "SHAKEN" not in os.environ
TASKS = range(int(os.getenv("TASKS", 200)))


def is_remote():
    return not ROUTED or os.open("/proc/self/whereami", os.O_CREAT) != 0


def leave():
    if not is_remote():
        os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, 2 + os.getpid() % 2)
        while "_mos_queues" in sys.modules and not sys.modules["_mos_queues"].is_remote() and is_remote():
            time.sleep(0.01)


def run_remotely(function, *args):
    leave()
    function(*args)
    assert is_remote()


def start(*args):
    process = context.Process(target=run_remotely, args=args, daemon=True)
    process.start()
    return process


def join(*processes):
    for process in processes:
        process.join()
        assert process.exitcode == 0, process


def raises(error, function, *args):
    try:
        function(*args)
    except error:
        return
    raise AssertionError(f"no {error} from {function}")


def pool():
    with context.Pool(2, leave) as workers:
        assert workers.map(abs, TASKS, 1) == list(TASKS)
        raises(ValueError, workers.apply, int, ["x"])
        raises(Exception, workers.apply, memoryview, [b""])
        assert workers.apply(is_remote)


def executor():
    from concurrent.futures import ProcessPoolExecutor

    with ProcessPoolExecutor(2, context, leave) as workers:
        assert list(workers.map(abs, TASKS)) == list(TASKS)
        raises(TypeError, workers.submit(memoryview, b"").result)
        assert workers.submit(is_remote).result()


def remote_abs(number):
    leave()
    return abs(number)


def joblib():
    from joblib import Parallel, delayed

    for backend in os.getenv("BACKEND", "loky multiprocessing").split():
        assert Parallel(2, backend, batch_size=1)(map(delayed(remote_abs), TASKS)) == list(TASKS)


def max_tasks():
    with context.Pool(1, leave, maxtasksperchild=2) as workers:
        a, b, c = workers.starmap(os.getpid, [()] * 3, 1)
        assert a == b != c


def sizes():
    largest = int(os.getenv("LARGEST", 9 << 20))
    messages = [os.urandom(size) for size in (0, 4093, 70_000, 500_000, largest, 500_000, 1)]
    with context.Pool(2, leave) as workers:
        assert workers.map(bytes, messages, 1) == messages


def check_limits(bounded, closed):
    raises(queue.Empty, bounded.get_nowait)
    before = time.monotonic()
    raises(queue.Empty, bounded.get, True, 0.05)
    bounded.put(1)
    raises(queue.Full, bounded.put_nowait, 2)
    raises(queue.Full, bounded.put, 2, True, 0.05)
    assert time.monotonic() - before >= 0.1, "a timeout came early"
    assert bounded.get(timeout=60) == 1
    bounded.put_nowait(3)
    closed._writer.close()
    raises(EOFError, closed.get)
    raises(OSError, closed.put, 1)


def limits():
    bounded, closed = context.Queue(1), context.SimpleQueue()
    process = start(check_limits, bounded, closed)
    closed._writer.close()
    join(process)
    assert (bounded.get(), bounded.qsize()) == (3, 0)
    assert closed._rlock.acquire(False) and closed._wlock.acquire(False)


def echo(source, sink):
    signal.signal(signal.SIGINT, signal.default_int_handler)
    while True:
        try:
            return sink.put(source.get())
        except KeyboardInterrupt:
            sink.put("interrupted")


def await_reader(source):
    while source._rlock._semlock._get_value() or source._reader.poll():
        time.sleep(0.01)


def interrupted():
    """Ctrl-C in an empty queue, then a migration at each place in a message."""
    import pickle

    source, sink, message = context.SimpleQueue(), context.SimpleQueue(), pickle.dumps("text")
    data = len(message).to_bytes(4, "big") + message
    for cut, node in (0, "home"), (2, "other"), (6, "other"), (6, "home"):
        process = start(echo_and_leave, source, sink)
        await_reader(source)
        os.kill(process.pid, signal.SIGINT)
        assert sink.get() == "interrupted"
        os.write(source._writer.fileno(), data[:cut])
        await_reader(source)
        if ROUTED:
            node = str(3 - process.pid % 2) if node == "other" else node
            subprocess.check_output(["mosmigrate", "--wait", str(process.pid), node])
        os.write(source._writer.fileno(), data[cut:])
        assert sink.get() == "text"
        join(process)


def echo_and_leave(*queues):
    echo(*queues)
    leave()


def relay(source, sink):
    signal.signal(signal.SIGALRM, lambda *_: None)
    signal.setitimer(signal.ITIMER_REAL, 0.02, 0.02)
    for item in iter(source.get, None):
        sink.put((os.getpid(), item))
    signal.setitimer(signal.ITIMER_REAL, 0)
    leave()


def exactly_once():
    source, sink = context.Queue(4), context.Queue()
    relays = [start(relay, source, sink) for _ in range(3)]
    items = [(number, os.urandom(150_000 * (number % 20 == 0))) for number in TASKS]
    for item in items + [None] * 3:
        source.put(item)
    results = [sink.get() for _ in items]
    join(*relays)
    assert sorted(item for _, item in results) == items and sink.empty()
    for process in relays:
        own = [item for pid, item in results if pid == process.pid]
        assert own == sorted(own)


if __name__ == "__main__":
    context = mp.get_context(sys.argv[1])
    for case in sys.argv[2:]:
        globals()[case]()
