"""Starts spawned workers on node 2, and those of job.py's remote_loky."""

import os
import sys

pool, _, kind = os.environ.get("CASE", "").partition(" ")
is_remote = "--multiprocessing-fork" in sys.argv
if pool == "remote_loky":
    sys.modules["numpy"] = None  # joblib starts faster without it.
    stays = kind == "replacement_at_home" and os.path.exists("lost")
    is_remote = "--process-name" in sys.argv and not stays
if is_remote:
    os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, 2)
