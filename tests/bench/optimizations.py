"""Measures each optimization of MOS_DISABLE on and off, and prints a Markdown table of medians.

Each run has a new cluster, and the rounds alternate the sides. It fails if the outputs differ, or if
nothing has run remotely with the optimization. Needs root, two idle CPUs, gcc, gawk, make, R,
sqlite3, and a Python with numpy that all users can run.
Times include logging each request.
"""

import argparse
import enum
import json
import os
import signal
import sys
import time
from pathlib import Path
from typing import NamedTuple

import cluster
import programs
from cluster import PYTHON
from compare import show_progress
from results import ROUNDS, Results, markdown
from run import measure


class Period(enum.Enum):
    """The measured part of a workload."""

    FIRST_RUN = enum.auto()
    LATER_RUN = enum.auto()
    # In these two, the program prints the PIDs of its workers, which are then migrated.
    MIGRATION = enum.auto()
    TASKS = enum.auto()


class Workload(NamedTuple):
    description: str
    # The arguments of mosrun.
    command: str
    # One of cluster.LINKS, or "loopback" for a playground that has both CPUs.
    link: str = "lan"
    period: Period = Period.FIRST_RUN
    # A shell command that creates the input.
    setup: str = ":"
    cpus: int = 1


SERVER = "-r10.87.0.2"
REMOTE, PLACED = f"-L {SERVER}", "--workers -L -h"
BOTH_CPUS = ",".join(map(str, cluster.CPUS[:2]))
PLAYGROUND = f"taskset -c {BOTH_CPUS} mos playground -n 2 --no-balance --"
SUM = "gawk '{ sum += $1 } END { print sum }' numbers"
TEXT = Workload(
    "two workers write 32 MB of text",
    f"{PLACED} {PYTHON} placed.py output 2 8",
    period=Period.TASKS,
    setup="mkdir output",
    cpus=2,
)
REMOTE_MAKE = Workload(
    "make compiles 4 files on a server",
    f"{REMOTE} make -srB UNITS=4",
    period=Period.LATER_RUN,
)
WORKLOADS = {
    "readahead": Workload(
        "awk sums a file of 1.3 MB",
        f"{REMOTE} {SUM}",
        "laptop",
        setup="seq 200000 >numbers",
    ),
    "shared-reads": Workload(
        "eight awks on one server sum a file of 15 MB",
        f"{REMOTE} sh each.sh 8 {SUM}",
        setup="seq 2000000 >numbers",
    ),
    "lookup-cache": REMOTE_MAKE,
    "lookup-prefetch": Workload(
        "Python imports numpy on a server",
        f"{REMOTE} {PYTHON} -c 'import numpy; print(dir(numpy))'",
        period=Period.LATER_RUN,
    ),
    "open-batching": Workload(
        "sha256sum reads 50 small files",
        f"{REMOTE} sha256sum part*",
        "laptop",
        setup="seq 20000 | split -l 400 - part",
    ),
    "deferred-syscalls": TEXT,
    "busy-polling": Workload(
        "SQLite commits 1,000 rows one by one",
        "-L -2 sqlite3 rows.db '.read rows.sql'",
        "loopback",
        setup="""{ echo 'pragma synchronous = off; create table t(n);'
            seq -f 'insert into t values(%g);' 1000
            echo 'select sum(n) from t;'; } >rows.sql""",
    ),
    "remote-shm": Workload(
        "a `Pool` counts primes", f"--workers {PYTHON} primes.py 16"
    ),
    "shm-rate-limit": Workload(
        "two workers increment a shared `Value`",
        f"--workers -h {PYTHON} placed.py counter 2 2000",
        period=Period.TASKS,
        cpus=2,
    ),
    "pool-queues": Workload(
        "four workers run bursts of trivial tasks",
        f"{PLACED} {PYTHON} placed.py bursts 4 500",
        period=Period.TASKS,
        cpus=4,
    ),
    "direct-streams": Workload(
        "a pipeline on a server passes 79 MB",
        f"{REMOTE} sh -c 'seq 10000000 | cksum'",
    ),
    "syscall-patching": TEXT,
    "exec-in-place": REMOTE_MAKE,
    "early-loading": Workload(
        "R starts on a server", f"{REMOTE} Rscript -e 'sum(1:10)'"
    ),
    "host-reuse": Workload(
        "make compiles 16 files under `--workers`",
        "--workers make -srB UNITS=16",
        period=Period.LATER_RUN,
    ),
    "worker-templates": Workload(
        "eight forked workers with 16 MB of their parent's data migrate",
        f"{PLACED} {PYTHON} workers.py numpy 8",
        period=Period.MIGRATION,
        cpus=8,
    ),
}
HEADINGS = {
    "seconds": "seconds",
    "requests": "requests",
    "megabytes": "MB transferred",
    "memory": "MB at home",
}


def run_migration(nodes, command, trace):
    """Measures until each worker has migrated and done a task."""
    job = nodes.start(command)
    pids = cluster.read_line(job).split()
    meter, began = programs.Meter(nodes, trace), time.monotonic()
    nodes.migrate(pids)
    print(file=job.stdin, flush=True)
    output = cluster.read_line(job)
    seconds, run = time.monotonic() - began, meter.stop()
    cluster.finish(job)
    return run | {"seconds": seconds, "output": output}


def run_inside(name, link, options):
    workload, trace = WORKLOADS[name], programs.start_trace()
    os.environ["MOS_DISABLE"] = name if options["side"] == "off" else ""
    cluster.shell(workload.setup)
    command = f"mosrun {workload.command}"
    if link == "loopback":
        link, command = "lan", f"{PLAYGROUND} {command}"
    nodes = cluster.Cluster(link, cpus=workload.cpus)
    if workload.period is Period.MIGRATION:
        return run_migration(nodes, command, trace)
    if workload.period is Period.TASKS:
        return programs.run_placed(nodes, command, trace, is_native=False)
    if workload.period is Period.LATER_RUN:
        cluster.finish(nodes.start(command))
    return programs.run_whole(nodes, [command], trace)


def run_side(mos, name, side):
    build = argparse.Namespace(directory=str(mos.parent), logs=None, side=side)
    run = measure(build, name, WORKLOADS[name].link, Path(__file__).resolve())
    if run is None:
        sys.exit(f"{name}: the run with the optimization {side} has failed")
    if side == "on" and not run["requests"]:
        sys.exit(f"{name}: nothing has run remotely")
    return run | {"megabytes": run["sent"] + run["received"]}


def measure_round(mos, name, direction, earlier_outputs=None):
    """The outputs must be equal, also to those in the set `earlier_outputs`, which they join."""
    runs = {it: run_side(mos, name, it) for it in ["on", "off"][::direction]}
    outputs = set() if earlier_outputs is None else earlier_outputs
    outputs.update(it["output"] for it in runs.values())
    if len(outputs) > 1:
        sys.exit(f"{name}: the outputs differ: {outputs}")
    return {
        f"{figure} {side}": it[figure]
        for side, it in runs.items()
        for figure in HEADINGS
    }


def table(results, names=WORKLOADS):
    yield "optimization", "workload", "link", *HEADINGS.values()
    for name in names:
        cells = (
            " / ".join(
                results.median(f"optimization/{name}", f"{figure} {side}")
                for side in ("on", "off")
            )
            for figure in HEADINGS
        )
        workload = WORKLOADS[name]
        later = ", in a later run" * (workload.period is Period.LATER_RUN)
        yield f"`{name}`", workload.description + later, workload.link, *cells


def parse_arguments():
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("mos", type=Path, help="the mos binary")
    add("--only", nargs="+", choices=WORKLOADS, default=WORKLOADS, metavar="NAME")
    options = parser.parse_args()
    if options.mos.name != "mos" or not options.mos.is_file():
        parser.error(f"{options.mos} is not a file named mos")
    if os.geteuid() != 0 or len(cluster.CPUS) < 2:
        parser.error("needs root and two CPUs")
    return options


def main():
    options = parse_arguments()
    os.umask(0o022)
    for ending in signal.SIGHUP, signal.SIGINT, signal.SIGTERM:
        signal.signal(ending, lambda ending, _: sys.exit(128 + ending))
    options.began = time.monotonic()
    results = Results(build="", machine="")
    for name in options.only:
        outputs = set()
        for turn in range(ROUNDS):
            show_progress(options, f"{name}, round {turn + 1}")
            figures = measure_round(options.mos, name, (-1) ** turn, outputs)
            results.add(f"optimization/{name}", figures)
    show_progress(options, "")
    print(markdown(table(results, options.only)), end="")


if __name__ == "__main__":
    if sys.argv[1:2] == ["--inside"]:
        _, _, name, link, options = sys.argv
        print(json.dumps(run_inside(name, link, json.loads(options))))
    else:
        main()
