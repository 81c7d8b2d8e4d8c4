"""Usage: spin.py TASKS. Runs the task of spin.c in a pool of the default size."""
import ctypes
import multiprocessing
import sys

library = ctypes.CDLL("./spin.so")


def spin(task):
    return library.spin(task)


with multiprocessing.get_context("fork").Pool() as pool:
    print(*pool.map(spin, range(int(sys.argv[1])), 1))
