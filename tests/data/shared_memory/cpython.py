"""Runs CPython's multiprocessing tests of shared memory: cpython.py START_METHOD|futures

Barrier.test_thousand is left out. It makes hundreds of thousands of accesses, and --shake keeps its
processes remote whatever their rate.
"""
import sys
import unittest

CLASSES = "Array Barrier Condition Event Heap Lock Pool Queue Semaphore SharedCTypes SharedMemory Value"


def flatten(suite):
    return [test for part in suite for test in flatten(part)] if isinstance(suite, unittest.TestSuite) else [suite]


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
