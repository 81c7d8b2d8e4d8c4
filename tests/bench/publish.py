"""Measures the published figures, and writes their tables into the README and the manual.

measure needs what run.py and optimizations.py need, and takes about two hours. It saves each
round in results.json, and continues there if it is interrupted. To measure another build, or on another
machine, delete that file first. write replaces the tables, and check fails if that would change a page.
"""

import argparse
import json
import os
import platform
import re
import signal
import subprocess
import sys
import time
from collections import defaultdict
from pathlib import Path

import optimizations
import pages
import results
import run
from results import ROUNDS, Results
from rows import progress

CROWD = Path(__file__).parents[1] / "data/files/crowd_bench.sh"


def measure_row(mos, name, direction):
    """`name` is ROW:LINK, and any options of mosrun."""
    word, _, mosrun = name.partition(" ")
    options = run.parse_arguments([str(mos.parent), word, f"--mosrun={mosrun}"])
    options.direction = direction
    return run.measure_round(options, *word.split(":"))


def measure_operation(mos, name, _):
    report = json.loads(subprocess.check_output([mos, "bench", "--json", name]))
    placement = "Two" if name.startswith("away") else "One"
    [figure] = [it for it in report["figures"] if it["placement"] == placement]
    scale = 1e-3 if figure["unit"] == "ns" else 1
    return {"mos": scale * figure["ours"], "baseline": scale * figure["theirs"]}


def measure_crowd(mos, *_):
    figures = {}
    for line in subprocess.check_output([CROWD, mos, "1"], text=True).splitlines()[1:]:
        neighbors, pool, readers = line.split()
        figures[f"pool {neighbors}"] = float(pool)
        figures[f"readers {neighbors}"] = float(readers)
    return figures


# The outputs of each optimization's workload in the rounds so far.
OUTPUTS = defaultdict(set)


def measure_optimization(mos, name, direction):
    return optimizations.measure_round(mos, name, direction, OUTPUTS[name])


METHODS = {
    "optimization": measure_optimization,
    "operation": measure_operation,
    "crowd": measure_crowd,
}


def measure_round(mos, name, turn):
    kind, _, subject = name.partition("/")
    method, subject = (METHODS[kind], subject) if subject else (measure_row, name)
    # Every other round runs the sides in reverse order.
    return method(mos, subject, (-1) ** turn)


def describe_machine():
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())[1]
    kernel = ".".join(platform.release().split(".")[:2])
    python = ".".join(platform.python_version_tuple()[:2])
    return f"{len(run.CPUS)} CPUs ({model}), Linux {kernel}, Python {python}"


def open_results(mos):
    build = subprocess.check_output([mos, "--version"], text=True).strip()
    new = Results(build, describe_machine())
    stored = Results.load() if results.FILE.exists() else new
    if (stored.build, stored.machine) != (new.build, new.machine):
        sys.exit(f"{results.FILE} is of {stored.build} on {stored.machine}")
    return stored


def measure(mos, prefixes):
    """Returns the names of the measurements that have failed."""
    stored, failed = open_results(mos), []
    names = [it for start in prefixes for it in pages.NAMES if it.startswith(start)]
    for index, name in enumerate(names, 1):
        began, turns = time.monotonic(), range(stored.count(name), ROUNDS)
        progress(f"[{index}/{len(names)}] {name}")
        for turn in turns:
            figures = measure_round(mos, name, turn)
            if figures is None:
                failed.append(name)
                break
            stored.add(name, figures)
            stored.save()
        progress(f"({time.monotonic() - began:.0f} s)\n")
    return failed


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    add = commands.add_parser("measure").add_argument
    add("mos", type=Path, help="the mos binary")
    add("prefixes", nargs="*", default=[""], help="measure only names that begin so")
    commands.add_parser("write")
    commands.add_parser("check")
    options = parser.parse_args()
    if options.command == "measure":
        os.umask(0o022)
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        failed = measure(options.mos.resolve(), options.prefixes)
        return f"failed: {', '.join(failed)}" if failed else 0
    outdated = pages.outdated(Results.load())
    if options.command == "check" and outdated:
        return f"run publish.py write for: {', '.join(map(str, outdated))}"
    for page, text in outdated.items():
        page.write_text(text)
    return 0


if __name__ == "__main__":
    sys.exit(main())
