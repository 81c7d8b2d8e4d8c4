"""Runs CPython's multiprocessing tests of shared memory: cpython.py START_METHOD

Barrier.test_thousand is left out. It makes hundreds of thousands of accesses, and --shake keeps its
processes remote whatever their rate.
"""
import sys
import unittest

CLASSES = "Array Barrier Condition Event Heap Lock Pool Queue Semaphore SharedCTypes SharedMemory Value"

if __name__ == "__main__":
    names = [f"test.test_multiprocessing_{sys.argv[1]}.WithProcessesTest{name}" for name in CLASSES.split()]
    suites = unittest.defaultTestLoader.loadTestsFromNames(names)
    tests = [test for suite in suites for test in suite if not test.id().endswith(".test_thousand")]
    sys.exit(not unittest.TextTestRunner(verbosity=2).run(unittest.TestSuite(tests)).wasSuccessful())
