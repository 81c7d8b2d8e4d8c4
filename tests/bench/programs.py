"""The programs of compare.py, and one run of one of them on a new cluster."""

import contextlib
import json
import os
import sys
import threading
import time
from pathlib import Path
from typing import NamedTuple

import cluster
from cluster import PYTHON

MIN_SAMPLE_SECONDS = 0.1
# Sampling takes at most this share of the servers' CPU.
SAMPLING_SHARE = 0.05


class Program(NamedTuple):
    # These run at the same time, each under a mosrun of its own. {} is the number of tasks.
    commands: list
    tasks: int
    # It prints the PIDs of its workers, which are then migrated. Only its tasks are measured.
    is_placed: bool = False
    options: str = ""
    servers: int = 1
    cpus: int = 1
    # How many of its processes must run remotely.
    min_remote: int = 1
    link: str = "lan"


def placed(kind, workers, tasks, options=""):
    command = f"{PYTHON} placed.py {kind} {workers} {{}}"
    return Program([command], tasks, True, f"-L -h {options}", 1, workers, workers)


def returning(kind, tasks):
    """Its workers mostly wait for home, and are free to return."""
    return placed(kind, 2, tasks)._replace(options="-h", link="laptop")


PRIMES, XARGS = f"{PYTHON} primes.py {{}}", "sh xargs.sh {}"
PROGRAMS = {
    "pool": Program([PRIMES], 16),
    "joblib": Program([f"{PYTHON} primes_with.py joblib {{}}"], 16),
    "sklearn": Program([f"{PYTHON} tables.py {{}}"], 6),
    "make": Program(["make -srB UNITS={}"], 30),
    "xargs": Program([XARGS], 40),
    "bursts": placed("bursts", 16, 1000),
    "commands": placed("commands", 4, 200),
    "overlayfs": placed("output", 2, 16, "--survive"),
    "return-text": returning("output", 16),
    "return-files": returning("files", 2000),
    "two-jobs": Program([PRIMES, PRIMES], 10),
    "start-128": Program(
        [f"{PYTHON} wide.py 128 {{}}"], 2, servers=4, cpus=32, min_remote=100
    ),
}


def cpu_seconds():
    """The CPU time of all processes so far, including ended ones, except the measuring and the link."""
    ticks = 0
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            name, _, fields = stat.read_text().partition("(")[2].rpartition(")")
            is_ours = name == "delay" or int(stat.parent.name) == os.getpid()
            ticks += sum(map(int, fields.split()[13 if is_ours else 11 : 15]))
    return ticks / os.sysconf("SC_CLK_TCK")


class Meter(threading.Thread):
    """Measures from its creation until `stop`."""

    def __init__(self, nodes, trace):
        super().__init__(daemon=True)
        self.nodes, self.trace = nodes, trace
        self.remote, self.overhead, self.memory = {}, {}, 0
        self.stopped = threading.Event()
        self.sample()
        self.before = self.counters()
        self.start()

    def sample(self):
        self.remote.update(self.nodes.remote_programs())
        self.overhead.update(cluster.home_overhead())
        self.memory = max(self.memory, cluster.home_megabytes())

    def run(self):
        pause = MIN_SAMPLE_SECONDS
        while not self.stopped.wait(pause):
            began = time.thread_time()
            self.sample()
            pause = max(
                MIN_SAMPLE_SECONDS, (time.thread_time() - began) / SAMPLING_SHARE
            )

    def counters(self):
        log = self.trace.read_bytes()
        return {
            "cpu": cpu_seconds(),
            "home-cpu": sum(self.overhead.values()),
            "remote-cpu": sum(self.remote.values()),
            "requests": log.count(b"] request "),
            "points": log.count(b": point of "),
            "sent": cluster.sent_mb(),
            "received": cluster.received_mb(),
        }

    def stop(self):
        assert self.is_alive(), "the sampling has failed"
        self.stopped.set()
        self.join()
        self.sample()
        run = {name: it - self.before[name] for name, it in self.counters().items()}
        return run | {"memory": self.memory, "remote-processes": len(self.remote)}


def run_whole(nodes, commands, trace):
    meter, began = Meter(nodes, trace), time.monotonic()
    jobs = [nodes.start(it) for it in commands]
    output = "".join(map(cluster.finish, jobs))
    seconds, run = time.monotonic() - began, meter.stop()
    placement = run["remote-cpu"] / run["cpu"]
    return run | {"seconds": seconds, "output": output, "placement": placement}


def run_start(nodes, command, trace):
    """The workers stay for the last sample, because samples of so many processes are rare."""
    meter, began = Meter(nodes, trace), time.monotonic()
    job = nodes.start(command)
    output = cluster.read_line(job)
    seconds, run = time.monotonic() - began, meter.stop()
    cluster.finish(job)
    return run | {"seconds": seconds, "output": output}


def run_placed(nodes, command, trace, is_native):
    job = nodes.start(command)
    pids = cluster.read_line(job).split()
    if not is_native:
        nodes.migrate(pids)
    meter = Meter(nodes, trace)
    print(file=job.stdin, flush=True)
    seconds, run = float(cluster.read_line(job)), meter.stop()
    return run | {"seconds": seconds, "output": cluster.finish(job)}


def start_trace():
    """Has mos log its requests and recovery points. Returns the path of the log."""
    assert os.getppid() == 1, "not in a new PID namespace"
    trace = Path("trace").absolute()
    trace.touch()
    os.environ["MOS_LOG"] = "mos::migrate::deputy=trace,mos::recovery=debug"
    os.environ["MOS_LOG_FILE"] = str(trace)
    return trace


def run_inside(name, link, options):
    program, trace = PROGRAMS[name], start_trace()
    if name == "overlayfs":
        cluster.shell("""mkdir lower upper work output
            mount -t overlay none -o lowerdir=lower,upperdir=upper,workdir=work output""")
    Path("output").mkdir(exist_ok=True)
    nodes = cluster.Cluster(link, program.servers, program.cpus)
    prefix = "" if options["is_native"] else f"mosrun --workers {program.options} "
    tasks = max(2, round(program.tasks * options["scale"]))
    commands = [prefix + it.format(tasks) for it in program.commands]
    if program.is_placed:
        return run_placed(nodes, *commands, trace, options["is_native"])
    if name == "start-128":
        return run_start(nodes, *commands, trace)
    return run_whole(nodes, commands, trace)


if __name__ == "__main__":
    _, _, name, link, options = sys.argv
    print(json.dumps(run_inside(name, link, json.loads(options))))
