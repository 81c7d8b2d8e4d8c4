"""Runs CPython's multiprocessing tests of shared memory: cpython.py START_METHOD|futures

Barrier.test_thousand is left out. It makes hundreds of thousands of accesses, and --shake keeps its
processes remote whatever their rate.
"""
import functools
import sys
import time
import types
import unittest
import unittest.mock

from test import _test_multiprocessing as tests_module

CLASSES = "Array Barrier Condition Event Heap Lock Pool Queue Semaphore SharedCTypes SharedMemory Value"


def flatten(suite):
    return [test for part in suite for test in flatten(part)] if isinstance(suite, unittest.TestSuite) else [suite]


def make_late_until_broken(name):
    """A process of these tests sleeps for a second, so that the others time out. On a slow machine, they
    begin to wait only after that. Here it sleeps until they have timed out."""
    original = getattr(tests_module._TestBarrier, name).__func__

    @functools.wraps(original)
    def party(cls, barrier, results):
        def sleep(_seconds):
            while not barrier.broken:
                time.sleep(0.1)

        with unittest.mock.patch.object(tests_module, "time", types.SimpleNamespace(sleep=sleep)):
            original(cls, barrier, results)

    setattr(tests_module._TestBarrier, name, classmethod(party))


# Spawned processes run this too.
make_late_until_broken("_test_timeout_f")
make_late_until_broken("_test_default_timeout_f")

if __name__ == "__main__":
    load = unittest.defaultTestLoader.loadTestsFromNames
    if sys.argv[1] == "futures":
        tests = [test for test in flatten(load(["test.test_concurrent_futures"])) if "ProcessPoolFork" in test.id()]
        tests = [test for test in tests if "Forkserver" not in test.id()]
    else:
        names = [f"test.test_multiprocessing_{sys.argv[1]}.WithProcessesTest{name}" for name in CLASSES.split()]
        tests = [test for test in flatten(load(names)) if not test.id().endswith(".test_thousand")]
    assert tests
    sys.exit(not unittest.TextTestRunner(verbosity=2).run(unittest.TestSuite(tests)).wasSuccessful())
