"""Kills the template of nested pools that have yet to grow. Run it with one home CPU."""

import multiprocessing
import os
import signal
import time
from concurrent.futures import BrokenExecutor, ProcessPoolExecutor
from contextlib import suppress
from pathlib import Path

FORK = multiprocessing.get_context("fork")
MESSAGE = "the process that starts workers has ended"


def copies():
    """The processes of this job that have not called exec."""
    found, own = set(), Path("/proc/self/cmdline").read_bytes()
    for it in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if (it / "cmdline").read_bytes() == own and (it / "cwd").samefile("."):
                found.add(int(it.name))
    return found


def kill_template(earlier):
    workers = {it.pid for it in multiprocessing.active_children()}
    (template,) = copies() - earlier - workers
    os.kill(template, signal.SIGKILL)


def meet(name):
    """Needs a second worker."""
    Path(name).touch()
    while not (os.path.exists("one") and os.path.exists("other")):
        time.sleep(0.02)


def with_pool():
    earlier = copies()
    with FORK.Pool() as pool:
        pool.apply(int)
        kill_template(earlier)
        try:
            pool.map(meet, ["one", "other"], 1)
        except RuntimeError as error:
            return MESSAGE in str(error)


def with_executor():
    earlier = copies()
    with ProcessPoolExecutor(mp_context=FORK) as executor:
        executor.submit(int).result()
        kill_template(earlier)
        try:
            list(executor.map(meet, ["one", "other"]))
        except BrokenExecutor:
            return True


def with_missing_initializers():
    earlier = copies()
    executor = ProcessPoolExecutor(mp_context=FORK, initializer=int)
    executor.submit(int).result()
    kill_template(earlier)
    try:
        executor.shutdown()
    except BrokenExecutor as error:
        return MESSAGE in str(error)


with ProcessPoolExecutor(1, FORK) as outer:
    for case in with_pool, with_executor, with_missing_initializers:
        assert outer.submit(case).result(), case.__name__
print("ok")
