#!/usr/bin/env python3
"""Measures mos against home alone and Dask, and prints Markdown tables.

Run it as root on two idle CPUs; the nodes and jobs belong to an ordinary user. It needs gcc, make, distcc,
iproute2, openssl, and a Python with distributed, joblib, pandas, Pillow and scikit-learn that all users
can run. MOS_* variables are passed on. A round with a speed-up above the number of CPUs is repeated, and its
row fails if that happens three times in succession.
"""
import argparse
import inspect
import json
import os
import platform
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from cluster import CPUS, LINKS, NEW_PIDS
from rows import ROWS, Impossible, progress

DEFAULT = "speed:lan minute:lan speed-primes:laptop start rate-pool survive:lan fill:lan fill-pool:laptop bytes:lan import-numpy"
MAX_ATTEMPTS = 3
SELF = Path(__file__).resolve()


def parse_arguments(words=None):
    parser = argparse.ArgumentParser(description=__doc__, epilog=f"Rows: {', '.join(ROWS)}. Links: {', '.join(LINKS)}.")
    add = parser.add_argument
    add("directory", help="the directory that contains mos")
    add("rows", nargs="*", metavar="ROW[:LINK]", help=f"names of rows, or their prefixes (default: {DEFAULT})")
    add("--mosrun", default="", metavar="OPTIONS", help="more options for mosrun, as in --mosrun=--survive")
    add("--rounds", type=int, default=1, help="repeat each row on new clusters; show medians and ranges")
    add("--scale", type=float, default=1, help="speed, minute, rate, messages: multiply the number of tasks")
    add("--servers", type=int, default=8, help="fill: the number of servers (8)")
    add("--cpus", type=int, default=4, help="fill: the CPUs of each server (4)")
    add("--limit", type=int, default=20, help="fill: give up after this many seconds (20)")
    add("--logs", metavar="DIRECTORY", help="save the standard error of nodes and jobs here")
    options, selected = parser.parse_intermixed_args(words), []
    for word in options.rows or DEFAULT.split():
        prefix, _, wanted = word.partition(":")
        matches = [(name, link) for name in ROWS for link in LINKS if name.startswith(prefix) and wanted in ("", link)]
        selected += matches or parser.error(f"no row matches {word}")
    if min(options.rounds, options.scale, options.servers, options.cpus, options.limit) <= 0:
        parser.error("numbers must be positive")
    if not Path(options.directory, "mos").is_file():
        parser.error(f"{options.directory} does not contain mos")
    if os.geteuid() != 0 or len(CPUS) < 2:
        parser.error("needs root and two CPUs")
    options.rows, options.mosrun = selected, f"mosrun {options.mosrun}".strip()
    return options


def measure(options, name, link, script=SELF):
    """Measures a row in new namespaces, whose processes end with it. Returns None if that fails."""
    with tempfile.TemporaryDirectory(prefix="mos-bench-") as scratch:
        work, programs = shutil.copytree(SELF.parent / "jobs", Path(scratch, "work")), Path(scratch, "bin")
        os.chmod(scratch, 0o755)
        programs.mkdir()
        mos = shutil.copy(Path(options.directory, "mos"), programs)
        subprocess.run([mos, "--install", programs], check=True, stdout=subprocess.DEVNULL)
        env = {key: value for key, value in os.environ.items() if key.startswith("MOS_")}
        env.update(PATH=f"{programs}:/usr/sbin:/usr/bin:/sbin:/bin", HOME_CPU=str(CPUS[0]))
        # Real servers would not have home's files.
        env.setdefault("MOS_NO_LOCAL_FILES", "1")
        isolated = ["setpriv", "--pdeathsig=KILL", "unshare", "--net", *NEW_PIDS]
        command = [*isolated, sys.executable, script, "--inside", name, link, json.dumps(vars(options))]
        (work / "log").touch()
        result = subprocess.run(command, cwd=work, env=env, stdout=subprocess.PIPE, start_new_session=True)
        if options.logs:
            os.makedirs(options.logs, exist_ok=True)
            shutil.copy(work / "log", Path(options.logs, f"{name}-{link}.log"))
        if result.returncode == 0:
            return json.loads(result.stdout)
        print(*(work / "log").read_text().splitlines()[-15:], sep="\n", file=sys.stderr)
        return None


def measure_round(options, name, link):
    """Like `measure`, but discards and repeats a round that is impossible."""
    for _ in range(MAX_ATTEMPTS):
        row = measure(options, name, link)
        if row is None or "impossible" not in row:
            return row
        progress(f"(rejected: {row['impossible']})")
    return None


def measure_inside(name, link, options):
    assert os.getppid() == 1, "not in a new PID namespace"
    function, *arguments = ROWS[name]
    try:
        row = function(argparse.Namespace(**json.loads(options)), link, *arguments)
    except Impossible as error:
        row = {"impossible": str(error)}
    print(json.dumps(row))


def cell(rounds, column):
    if None in rounds:
        return "FAILED"
    if column not in rounds[0]:
        return ""
    values = [it[column] for it in rounds]
    median = statistics.median(values)
    digits = 0 if median >= 100 or column.startswith("%") else 1 if median >= 10 else 2
    spread = f" ({min(values):.{digits}f} to {max(values):.{digits}f})"
    return f"{median:.{digits}f}" + (spread if len(values) > 1 else "")


def print_tables(options, results):
    links = (f"{name} ({it.round_trip * 1e3:g} ms, {it.bits_per_second / 1e6:g} Mbit/s)" for name, it in LINKS.items())
    print(f"`{options.mosrun}` as an ordinary user on Linux {platform.release()}, Python {platform.python_version()};")
    print(f"rounds: {options.rounds}, scale: {options.scale:g}. Both mos and Dask encrypt. Emulated: the network, in which")
    print(f"all servers share one link to home, {' or '.join(links)}.")
    for function in dict.fromkeys(ROWS[name][0] for name, _ in results):
        rows = {key: rounds for key, rounds in results.items() if ROWS[key[0]][0] is function}
        columns = dict.fromkeys(it for rounds in rows.values() for it in rounds[0] or []) or ["result"]
        print("", inspect.getdoc(function).format(**vars(options)), "", sep="\n")
        print("| row | link |", " | ".join(columns), "|")
        print("|---" * (2 + len(columns)) + "|")
        for (name, link), rounds in rows.items():
            print(f"| {name} | {link} |", " | ".join(cell(rounds, it) for it in columns), "|")


def main():
    options = parse_arguments()
    os.umask(0o022)
    for number in signal.SIGHUP, signal.SIGINT, signal.SIGTERM:
        signal.signal(number, lambda number, _: sys.exit(128 + number))
    results = {it: [] for it in options.rows}
    steps = list(results) * options.rounds
    for step, (name, link) in enumerate(steps, 1):
        began, rounds = time.monotonic(), results[name, link]
        progress(f"[{step}/{len(steps)}] {name}:{link}")
        # Every other round runs the sides in reverse order.
        options.direction = -1 if len(rounds) % 2 else 1
        rounds.append(measure_round(options, name, link))
        progress(f"({time.monotonic() - began:.0f} s)\n")
    print_tables(options, results)
    return any(None in it for it in results.values())


if __name__ == "__main__":
    sys.exit(measure_inside(*sys.argv[2:]) if sys.argv[1:2] == ["--inside"] else main())
