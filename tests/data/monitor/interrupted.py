"""Ctrl-C at any step of a submission leaves a Pool that can be terminated."""

import gc
import itertools
import multiprocessing
import signal
import sys


def interrupt_submission(step):
    """Raises SIGINT after that many calls of C functions. Returns whether there were so many."""
    gc.collect()
    calls = itertools.count(1)

    def on_event(frame, event, argument):
        if event == "c_return" and next(calls) == step:
            sys.setprofile(None)
            signal.raise_signal(signal.SIGINT)

    try:
        with multiprocessing.get_context("fork").Pool(1) as pool:
            sys.setprofile(on_event)
            pool.apply_async(abs, [1])
            sys.setprofile(None)
    except KeyboardInterrupt:
        return True
    return False


# A collection of earlier pools runs callbacks of weak references, which ignore KeyboardInterrupt.
gc.disable()
signal.signal(signal.SIGINT, signal.default_int_handler)
steps = list(itertools.takewhile(interrupt_submission, itertools.count(1)))
assert len(steps) > 3, steps
