"""Runs programs natively, and under mosrun --workers with two builds of mos, each on a new cluster.

Prints a Markdown table. Fails if a program fails, if its outputs differ, or if the new build runs
none of it remotely. Needs root, two CPUs, and a Python with pandas and scikit-learn that all users
can run. Times include logging each request. Home's memory is the sampled PSS of the job and of mos.
"""

import argparse
import json
import os
import sys
import time
from pathlib import Path

import cluster
from run import measure

SAMPLE_SECONDS = 0.2
# Each command, and its number of tasks at scale 1.
PROGRAMS = {
    "pool": (f"{cluster.PYTHON} primes.py ", 30),
    "joblib": (f"{cluster.PYTHON} primes_with.py joblib ", 30),
    "sklearn": (f"{cluster.PYTHON} tables.py ", 30),
    "make": ("make -srB UNITS=", 50),
    "xargs": ("sh xargs.sh ", 80),
}
COLUMNS = ["seconds", "remote CPU s", "requests", "MB sent", "MB received", "home MB"]


def measure_inside(command, link):
    assert os.getppid() == 1, "not in a new PID namespace"
    trace, output = Path("trace").absolute(), Path("output")
    trace.touch()
    os.environ["MOS_LOG"] = "mos::migrate::deputy=trace/request"
    os.environ["MOS_LOG_FILE"] = str(trace)
    nodes, remote, peak = cluster.Cluster(link), {}, 0
    sent, received, began = cluster.sent_mb(), cluster.received_mb(), time.monotonic()
    job = nodes.start(f"{command} >{output}")
    while job.poll() is None:
        assert time.monotonic() < began + cluster.TIMEOUT, f"timed out: {command}"
        remote.update(nodes.remote_programs())
        peak = max(peak, cluster.home_megabytes())
        time.sleep(SAMPLE_SECONDS)
    cluster.finish(job)
    return {
        "seconds": time.monotonic() - began,
        "remote CPU s": sum(remote.values()),
        "requests": trace.read_bytes().count(b"] request "),
        "MB sent": cluster.sent_mb() - sent,
        "MB received": cluster.received_mb() - received,
        "home MB": peak,
        "output": output.read_text(),
    }


def compare(options, name):
    """Prints the rows of a program, and yields its errors."""
    prefix, tasks = PROGRAMS[name]
    native = prefix + str(max(2, round(tasks * options.scale)))
    outputs = {}
    for side, mos, command in [
        ("native", options.new, native),
        ("previous", options.previous, f"mosrun --workers {native}"),
        ("new", options.new, f"mosrun --workers {native}"),
    ]:
        build = argparse.Namespace(directory=str(mos.parent), logs=None)
        row = measure(build, command, options.link, Path(__file__).resolve())
        if row is None:
            yield f"{name}: the {side} run has failed"
            continue
        cells = [name, side, *(str(round(row[it], 1)) for it in COLUMNS)]
        print("|", " | ".join(cells), "|", flush=True)
        outputs[side] = row["output"]
        if side == "new" and not row["remote CPU s"]:
            yield f"{name}: nothing ran remotely"
    if len(set(outputs.values())) > 1:
        yield f"{name}: the outputs differ: {outputs}"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("previous", type=Path, help="the mos binary of the last release")
    add("new", type=Path, help="the mos binary to check")
    add("--programs", nargs="+", choices=PROGRAMS, default=list(PROGRAMS))
    add("--link", choices=cluster.LINKS, default="lan")
    add("--scale", type=float, default=1, help="multiply the number of tasks")
    options = parser.parse_args()
    for mos in options.previous, options.new:
        if mos.name != "mos" or not mos.is_file():
            parser.error(f"{mos} is not a file named mos")
    if os.geteuid() != 0 or len(cluster.CPUS) < 2:
        parser.error("needs root and two CPUs")
    os.umask(0o022)
    print("| program | run |", " | ".join(COLUMNS), "|")
    print("|---" * (2 + len(COLUMNS)) + "|")
    errors = [it for name in options.programs for it in compare(options, name)]
    sys.exit("\n".join(errors) or None)


if __name__ == "__main__":
    if sys.argv[1:2] == ["--inside"]:
        print(json.dumps(measure_inside(*sys.argv[2:4])))
    else:
        main()
