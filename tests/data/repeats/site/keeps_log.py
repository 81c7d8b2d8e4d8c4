"""A loky worker imports this for its initializer, and so is remote before it knows its pool."""

import multiprocessing
import os

if multiprocessing.current_process().name != "MainProcess":
    os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, 2)
    LOG = open("log", "a")  # noqa: SIM115


def initialize():
    pass
