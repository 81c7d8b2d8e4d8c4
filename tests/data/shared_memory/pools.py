"""Usage: pools.py pool|executor START_METHOD

Two workers, on nodes 2 and 3, run tasks that use a shared counter and a barrier.
"""
import multiprocessing
import os
import sys


def query(name):
    try:
        return os.open(f"/proc/self/{name}", os.O_CREAT)
    except FileNotFoundError:  # Not under mosrun.
        return None


def start(next_node, *shared):
    global total, barrier, migrations
    total, barrier = shared
    with next_node.get_lock():
        node = next_node.value
        next_node.value += 1
    if query("whereami") is not None:
        try:
            os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, node)
        except OSError as error:  # A pool would replace a failed worker forever.
            print(f"cannot migrate to node {node}: {error}", file=sys.stderr)
    migrations = query("nmigs")


def task(number):
    barrier.wait()  # Each worker gets half of the tasks.
    with total.get_lock():
        total.value += number
    assert query("nmigs") == migrations, "the worker was sent home"
    return number * number, query("whereami")


if __name__ == "__main__":
    context = multiprocessing.get_context(sys.argv[2])
    total = context.Value("q")
    arguments = context.Value("i", 2), total, context.Barrier(2)
    if sys.argv[1] == "pool":
        pool = context.Pool(2, start, arguments)
    else:
        from concurrent.futures import ProcessPoolExecutor

        pool = ProcessPoolExecutor(2, context, start, arguments)
    with pool:
        squares, nodes = zip(*pool.map(task, range(6), chunksize=1))
    assert squares == (0, 1, 4, 9, 16, 25), squares
    assert total.value == 15, total.value
    assert query("whereami") is None or set(nodes) == {2, 3}, nodes
