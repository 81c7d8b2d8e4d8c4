"""Starts spawned workers on node 2."""

import os
import sys

if "--multiprocessing-fork" in sys.argv:
    os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, 2)
