"""Lists and signals processes."""

import os
from contextlib import suppress
from pathlib import Path


def children(pid):
    found = []
    with suppress(OSError):
        for thread in os.listdir(f"/proc/{pid}/task"):
            path = f"/proc/{pid}/task/{thread}/children"
            with suppress(OSError), open(path, "rb", 0) as file:
                found += map(int, file.read().split())
    return found


def all_pids():
    """A job's orphans are not among its descendants."""
    return [int(it) for it in os.listdir("/proc") if it.isdecimal()]


def descendants(pid):
    return [it for child in children(pid) for it in (child, *descendants(child))]


def command_line(pid):
    """Is empty for a process that has ended."""
    try:
        words = Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return ""
    return words.replace(b"\0", b" ").decode(errors="replace").strip()


def directory(pid):
    try:
        return os.readlink(f"/proc/{pid}/cwd")
    except OSError:
        return ""


def signal_tree(pid, number):
    """Signals each process before listing its children, and returns all pids."""
    with suppress(ProcessLookupError):
        os.kill(pid, number)
    return [pid] + [it for child in children(pid) for it in signal_tree(child, number)]


def signal_all(pids, number):
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, number)
