"""Usage: placed.py METHOD WORKERS MEGABYTES

Prints the node of each worker at its first task, the most migrations of one, the parent's node, and
the peak memory of the workers' home processes in MB.
"""
import ctypes
import multiprocessing
import sys
from concurrent.futures import ProcessPoolExecutor


def setting(name):
    return ctypes.CDLL(None).open(b"/proc/self/" + name, 0)


def task(barrier, megabytes):
    result = setting(b"whereami"), setting(b"nmigs")
    data = b"x" * (megabytes << 20)
    barrier.wait()
    assert data.count(b"x") == megabytes << 20
    return result


def peak_mb(pid):
    with open(f"/proc/{pid}/status") as lines:
        return next(int(it.split()[1]) for it in lines if it.startswith("VmHWM")) >> 10


if __name__ == "__main__":
    context, (count, megabytes) = multiprocessing.get_context(sys.argv[1]), map(int, sys.argv[2:])
    with context.Manager() as manager, ProcessPoolExecutor(count, context) as pool:
        nodes, migrations = zip(*pool.map(task, [manager.Barrier(count)] * count, [megabytes] * count))
        print("nodes", *sorted(nodes), "migrations", max(migrations), "parent", setting(b"whereami"))
        print(sum(map(peak_mb, pool._processes)))
