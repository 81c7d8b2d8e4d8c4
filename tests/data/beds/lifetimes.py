"""Usage: lifetimes.py COUNT

Keeps one job running under `mos up --listen` while COUNT nodes join, run a process of that job, and
leave. One node in ten is killed. Prints what home's processes have gained, in memory, threads, fds
and disk space, between the first third of these lifetimes and the last.
"""

import collections
import contextlib
import os
import re
import shutil
import signal
import statistics
import subprocess
import sys
import time
from pathlib import Path

AT_ONCE = 10
# For each lifetime. Node numbers are reused, and each has some fds and files. The disk space is that
# of the log of mosd, which is rotated.
LIMITS = {"kB": 8, "threads": 0.02, "fds": 0.08, "files": 0.08, "disk kB": 3}
JOB = """
import os, subprocess, sys
for number in sys.stdin:
    if not os.fork():
        os._exit(subprocess.call(["mosmigrate", "--wait", str(os.getpid()), number.strip()], stdout=2))
    print(os.wait()[1], flush=True)
"""


def wait_until(condition, what):
    deadline = time.monotonic() + 240
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(
                f"waited in vain for {what}\n{Path('home.log').read_text()[-2000:]}"
            )
        time.sleep(0.1)


def start(name, arguments, **options):
    """Runs `mos up`. Its processes are known by their TMPDIR."""
    directory = Path(name).absolute()
    directory.mkdir()
    environment = dict(os.environ, HOME=str(directory), TMPDIR=str(directory))
    with open(f"{name}.log", "w") as log:
        options = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log, **options}
        return subprocess.Popen(
            ["mos", "up", *arguments], env=environment, text=True, **options
        )


def processes_of(name):
    """The directories in /proc."""
    mark = re.compile(b"=" + re.escape(bytes(Path(name).absolute())) + b"[/\0]")
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if mark.search((process / "environ").read_bytes()):
                yield process


def usage():
    """Home's totals, by process name and unit."""
    totals = collections.Counter()
    for process in processes_of("home"):
        with contextlib.suppress(OSError):
            status = dict(
                line.split(":", 1)
                for line in (process / "status").read_text().splitlines()
            )
            name = status["Name"].strip()
            totals[name, "kB"] += int(status.get("RssAnon", "0").split()[0])
            totals[name, "threads"] += int(status["Threads"])
            totals[name, "fds"] += len(list((process / "fd").iterdir()))
    for path in Path("home").rglob("*"):
        with contextlib.suppress(OSError):
            totals["TMPDIR", "files"] += 1
            totals["TMPDIR", "disk kB"] += path.lstat().st_blocks / 2
    return totals


def count_in_log(pattern):
    return len(re.findall(pattern, Path("home.log").read_text()))


def live(home, first):
    """Lets the nodes from this index on join and leave."""
    names = [f"node{it}" for it in range(first, first + AT_ONCE)]
    nodes = [start(it, ["--join", "cluster", "--cpus", "1"]) for it in names]
    wait_until(lambda: count_in_log("has joined") == first + AT_ONCE, "new nodes")
    for number in re.findall(r"node (\d+) .* has joined", Path("home.log").read_text())[
        first:
    ]:
        print(number, file=home.stdin, flush=True)
        assert home.stdout.readline() == "0\n", Path("home.log").read_text()[-2000:]
    for node in nodes[1:]:
        node.terminate()
    for node in nodes[1:]:
        node.wait()
    # The loss takes seconds to notice, so the next sample has nothing of the other nodes.
    for process in list(processes_of(names[0])):
        with contextlib.suppress(ProcessLookupError):
            os.kill(int(process.name), signal.SIGKILL)
    nodes[0].wait()
    wait_until(
        lambda: count_in_log("has left|was lost") == first + AT_ONCE,
        "the end of the nodes",
    )
    for name in names:
        shutil.rmtree(name)


def main(count):
    command = ["--listen", "cluster", "--", sys.executable, "-c", JOB]
    home = start("home", command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    wait_until(Path("cluster").exists, "the join file")
    samples = []
    for first in range(0, count, AT_ONCE):
        live(home, first)
        samples.append(usage())
        print(first + AT_ONCE, dict(samples[-1]), file=sys.stderr, flush=True)
    home.communicate()
    assert home.returncode == 0
    third = len(samples) // 3
    for key in sorted(samples[-1]):
        early, late = (
            statistics.median(it[key] for it in part)
            for part in (samples[:third], samples[-third:])
        )
        growth = (late - early) / (count - third * AT_ONCE)
        if growth > LIMITS[key[1]]:
            print(f"{key[0]} gains {growth:.2f} {key[1]} for each node")
    print(
        "measured",
        *sorted(
            {
                name
                for name, _ in samples[-1]
                if name in ("mos-link", "mos-warden", "mosd")
            }
        ),
    )


main(int(sys.argv[1]))
