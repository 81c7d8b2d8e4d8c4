"""The measurements. Each creates a cluster and returns one row of a table, whose caption is its docstring."""
import contextlib
import os
import random
import signal
import statistics
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path

from cluster import DASK_WORKER, HOME, PYTHON, TIMEOUT, Cluster, finish, has_output, home_overhead, read_line
from cluster import USER, home_megabytes, received_mb, sent_mb, shell, wait_until

SAMPLE_SECONDS = 0.1
# Home's, and the one that the servers share.
REAL_CPUS = 2
# For a few seconds and for a minute on one CPU. Later tasks of the first two take longer.
TASKS = {"primes": (15, 60), "joblib": (10, 60), "make": (12, 140), "xargs": (12, 210), "commands": (30, 400)}
# The milliseconds and kilobytes of a task.
GAINS = (1, 0), (30, 0), (1000, 0), (30, 100), (1000, 1000), (1000, 20_000)
# The steps that take a few seconds.
MESSAGES = {"pool": 80_000, "executor": 60_000, "joblib": 20_000, "queue": 100_000, "pipes": 100_000, "manager": 100_000}
DATA = "text", "thumbnails", "send", "return", "read", "write"
LOSSES = "joblib", "long", "short", "append", "command", "memory"


class Impossible(Exception):
    """A round's figures contradict each other, because the machine's speed has changed between its sides."""


def check_speed_up(side, factor):
    if factor > REAL_CPUS:
        raise Impossible(f"{side} is {factor:.2f} times as fast as home alone, on {REAL_CPUS} CPUs")


def progress(step):
    print(f" {step}", end="", file=sys.stderr, flush=True)


def compare(outputs):
    assert len(set(outputs)) == 1, f"the results differ: {outputs}"


def timed(cluster, command):
    """Returns the output of a command, its elapsed time, and lower bounds of its remote CPU time and of
    that of mos at home."""
    samplers = cluster.remote_programs, home_overhead
    before, after = [it() for it in samplers], [{}, {}]
    began, job = time.monotonic(), cluster.start(command)
    while not has_output(job, SAMPLE_SECONDS):
        assert time.monotonic() < began + TIMEOUT, f"timed out: {command}"
        for sample, seconds in zip(samplers, after):
            seconds.update(sample())
    output = finish(job)
    used = (sum(it - old.get(pid, 0) for pid, it in new.items()) for old, new in zip(before, after))
    return output, time.monotonic() - began, *used


def speed(options, link, job, tasks):
    """Elapsed seconds on two nodes with one real CPU each. A first run has no history and empty caches.
    Dask's cluster is already running. make has -j3 on all sides. "% remote" is the job's CPU time on the server, per elapsed time.
    "MB" (both directions) and "home ms" are per second of that CPU time in the later run. The latter is the
    CPU time of mos's own processes, without the deputies.
    At scale 2, speed-primes is the README's example. The minute rows are sized for a minute at home."""
    cluster, row, outputs = Cluster(link), {}, []
    count = max(2, round(options.scale * tasks))
    command = {
        "primes": f"{PYTHON} primes.py {count}",
        "joblib": f"{PYTHON} primes_with.py joblib {count}",
        "make": f"make -srB -j3 UNITS={count}",
        "xargs": f"sh xargs.sh {count}",
        "commands": f"{PYTHON} commands.py pool {count}",
    }[job]
    with_dask = {
        "primes": "primes_with.py dask",
        "joblib": "primes_with.py joblib-dask",
        "commands": "commands.py dask",
    }.get(job)

    def run(side, command):
        progress(side)
        before = sent_mb() + received_mb()
        output, row[side], remote, overhead = timed(cluster, command)
        outputs.append(output)
        if job == "commands":
            # Most of them end between two samples of the remote CPU time.
            return
        if side == "mos later" and remote:
            row["MB"], row["home ms"] = (sent_mb() + received_mb() - before) / remote, 1000 * overhead / remote
        if side != "home alone":
            row[f"% remote, {side}"] = 100 * remote / row[side]

    for side in ["home alone", "mos", "Dask"][:: options.direction]:
        if side == "home alone":
            run(side, command)
        elif side == "mos":
            run("mos first", f"{options.mosrun} --workers {command}")
            run("mos later", f"{options.mosrun} --workers {command}")
        elif job == "make":
            with cluster.distcc():
                run("distcc", f"{command} CC='distcc gcc'")
        elif with_dask:
            with cluster.dask([HOME, *cluster.servers], threads=1):
                run(side, f"{PYTHON} {with_dask} {count}")
    compare(outputs)
    for side in "mos first", "mos later", "Dask", "distcc":
        if side in row:
            check_speed_up(side, row["home alone"] / row[side])
    row["speed-up, later"] = row["home alone"] / row["mos later"]
    return dict(sorted(row.items(), key=lambda it: it[0].startswith("%")))


def start(options, link, kind):
    """Seconds until eight remote workers have each done a task that needs scikit-learn (joblib) or pandas
    (spawn). Dask's scheduler is running, and its workers read their own copy of the software.
    Emulated: two servers share one real CPU, so that the imports run in turn."""
    cluster, row, outputs = Cluster(link, servers=2, cpus=4), {}, []
    os.environ["HOME_ROOT"] = os.path.abspath(HOME)
    command = f"{PYTHON} start.py {kind} {cluster.cpus - 1}"

    def run(side, command, others=()):
        progress(side)
        began, before = time.monotonic(), sent_mb()
        jobs = [cluster.start(command), *(cluster.start(*it) for it in others)]
        outputs.append(read_line(jobs[0]))
        row[side], row[f"MB sent, {side}"] = time.monotonic() - began, sent_mb() - before
        for job in jobs:
            os.killpg(job.pid, signal.SIGKILL)
            job.wait()
        wait_until(lambda: not cluster.remote_programs(), "the end of the workers")

    for side in ["mos", "Dask"][:: options.direction]:
        if side == "mos":
            run("mos first", f"{options.mosrun} --workers {command}")
            run("mos later", f"{options.mosrun} --workers {command}")
        else:
            with cluster.dask([HOME], threads=1):
                run(side, f"{command} dask", [(DASK_WORKER.format(threads=1), it) for it in cluster.servers * 4])
    compare(outputs)
    return dict(sorted(row.items(), key=lambda it: it[0].startswith("MB")))


def ask(job):
    print(file=job.stdin, flush=True)
    return read_line(job)


def expect_remote(cluster, count):
    found = len(cluster.remote_programs())
    assert found == count, f"{found} processes are remote instead of {count}"


def rate(options, link, kind, task="call"):
    """Trivial tasks per second, as the median of three turns. The 16 workers of mos are placed with
    mosmigrate; Dask has 16 threads in two processes. Those of rate-commands each run printf(1)
    with subprocess.run. "% survived" counts further turns that finish although a server's guests are killed.
    Emulated: two servers share one real CPU."""
    cluster, workers = Cluster(link, servers=2, cpus=8), 16
    command = f"{PYTHON} rate.py {workers} {options.scale}"
    jobs = {
        "home alone": cluster.start(f"{command} {kind} {task}"),
        "mos": cluster.start(f"{options.mosrun} --workers -L -h {command} {kind} {task}"),
    }
    read_line(jobs["home alone"])
    cluster.migrate(read_line(jobs["mos"]).split())
    with cluster.dask(cluster.servers, threads=workers // 2):
        jobs["Dask"] = cluster.start(f"{command} dask {task}")
        read_line(jobs["Dask"])
        turns = [{side: float(ask(job)) for side, job in jobs.items()} for _ in range(4)]
        expect_remote(cluster, workers + 2)
    # The first turn only sizes the others.
    row = {side: statistics.median(it[side] for it in turns[1:]) for side in jobs}
    return row | {"% survived": 100 * cluster.survives_turn(jobs["mos"], options.scale / 4)}


def protection(options, link, task):
    """The tasks per second of the rate rows with the default protection and with --no-survive, as the medians of
    ten alternating turns on one cluster. "% survived" is for the protected job, as in those rows."""
    cluster, workers, jobs = Cluster(link, servers=2, cpus=16), 16, {}
    for side, option in ("default", ""), ("--no-survive", "--no-survive"):
        command = f"{PYTHON} rate.py {workers} {options.scale} pool {task}"
        jobs[side] = cluster.start(f"{options.mosrun} --workers -L -h {option} {command}")
        cluster.migrate(read_line(jobs[side]).split())
    turns = [{side: float(ask(jobs[side])) for side in list(jobs)[:: (-1) ** turn]} for turn in range(11)]
    expect_remote(cluster, 2 * workers)
    finish(jobs["--no-survive"])
    # The first turn only sizes the others.
    row = {side: statistics.median(it[side] for it in turns[1:]) for side in jobs}
    survived = cluster.survives_turn(jobs["default"], options.scale / 4)
    return row | {"ratio": row["default"] / row["--no-survive"], "% survived": 100 * survived}


def survive(options, link, work, kind):
    """Tasks of about one second on a server, with --no-survive ("without") and --survive ("with"), in five
    alternating turns of four tasks. "outside" is the elapsed time beyond the tasks' own CPU time, and
    varies much less than the seconds. "resumed" is the seconds until killed workers are on another server."""
    cluster, jobs, turns = Cluster(link, servers=2, cpus=2), {}, {"without": [], "with": []}
    command = f"{PYTHON} tasks.py {work} {kind}"
    repeats = int(finish(cluster.start(f"{command} 0")))
    finish(cluster.start("mosctl stay"))
    for server in cluster.servers:
        finish(cluster.start("mosctl stay", server))
    for side, option in ("without", "--no-survive"), ("with", "--survive"):
        others = set(cluster.remote_programs())
        jobs[side] = cluster.start(f"{options.mosrun} --workers -h {option} {command} {repeats}")
        pids = read_line(jobs[side]).split()
        for pid in pids:
            cluster.migrate([pid])
    for turn in range(5):
        progress(turn + 1)
        for side in list(jobs)[:: (-1) ** turn]:
            before = received_mb()
            elapsed, cpu, results = ask(jobs[side]).split(maxsplit=2)
            turns[side].append((float(elapsed), float(cpu), (received_mb() - before) * 250, results))
    expect_remote(cluster, 2 * len(pids))
    began, row = time.monotonic(), {}
    for guest in set(cluster.remote_programs()) - others:
        os.kill(guest, signal.SIGKILL)
    wait_until(lambda: finish(cluster.start("mosps -I")).count(cluster.servers[1]) == len(pids), "the recovery")
    resumed = time.monotonic() - began
    compare([ask(jobs["with"]).split(maxsplit=2)[2], *(it[3] for side in turns.values() for it in side)])
    for side, values in turns.items():
        elapsed, cpu, kilobytes = map(statistics.mean, list(zip(*values))[:3])
        row |= {f"seconds {side}": elapsed, f"outside {side}, %": 100 * (elapsed / cpu - 1)}
    return row | {"kB per task": kilobytes, "resumed": resumed}


def gain(options, link, milliseconds, kilobytes):
    """The speed-up of a Pool over home alone, on two nodes with one real CPU each. gain-MS-KB has tasks that
    compute for MS milliseconds, and each get KB kilobytes of random data. It is a first run, of 12 s at home.
    "CPUs" is the tasks' own computing per elapsed time, which does not vary with the machine's speed."""
    cluster, row, outputs = Cluster(link), {}, []
    additions, count = int(finish(cluster.start(f"{PYTHON} gain.py"))), round(options.scale * 12_000 / milliseconds)
    command = f"{PYTHON} gain.py {additions} {milliseconds} {kilobytes} {count}"
    for side, prefix in [("home alone", ""), ("mos", f"{options.mosrun} --workers")][:: options.direction]:
        progress(side)
        output, elapsed, remote, _ = timed(cluster, f"{prefix} {command}")
        checksum, seconds = output.split()
        outputs.append(checksum)
        row[f"CPUs, {side}"] = float(seconds) / elapsed
        if side == "mos":
            row["% remote"] = 100 * remote / elapsed
    compare(outputs)
    speed_up = row["CPUs, mos"] / row["CPUs, home alone"]
    check_speed_up("mos", speed_up)
    return {"speed-up": speed_up, **row}


def messages(options, link, kind):
    """The speed-up over home alone, on two nodes with one real CPU each, of a short job whose two workers
    exchange a small message for each step of about 30 us. A first run has no history."""
    cluster, seconds, remote, outputs = Cluster(link), {}, {}, []
    command = f"{PYTHON} messages.py {kind} {round(options.scale * MESSAGES[kind])}"
    turns = [[("home alone", "")], [(it, f"{options.mosrun} --workers") for it in ("first", "later")]]
    for side, prefix in (it for turn in turns[:: options.direction] for it in turn):
        progress(side)
        output, seconds[side], remote[side], _ = timed(cluster, f"{prefix} {command}")
        outputs.append(output)
    compare(outputs)
    row = {"home alone, s": seconds["home alone"]}
    for side in "first", "later":
        row[f"speed-up, {side}"] = seconds["home alone"] / seconds[side]
        row[f"% remote, {side}"] = 100 * remote[side] / seconds[side]
        check_speed_up(side, row[f"speed-up, {side}"])
    return row


def loss(options, link, kind, option):
    """Whether a pool finishes after the only server has rebooted, 12 s after the start. loss-JOB-OPTION has
    --workers and that option. "twice" counts the lines that a repeated task has appended again."""
    cluster = Cluster(link)
    option = "" if option == "default" else f"--{option}"
    job = cluster.start(f"{options.mosrun} --workers {option} {PYTHON} loss.py {kind}")
    time.sleep(12 + random.random())
    wait_until(cluster.remote_programs, "a remote worker")
    # This ends the pid namespace of the server.
    os.killpg(cluster.daemons[0].pid, signal.SIGKILL)
    wait_until(lambda: not subprocess.check_output(["ss", "-N", "servers", "-Hltn"]), "the end of the server")
    cluster.start("mosd -f --cpus 1", cluster.servers[0])
    Path("lost").touch()
    output, log = job.communicate(timeout=TIMEOUT)[0], Path("log").read_text()
    assert "AssertionError" not in log and (job.returncode == 0 or "was lost on" in log), "no clear failure"
    return {"% finished": 100 * (job.returncode == 0), "twice": int(output or 0)}


def report_home_load(runnable):
    """Updates home's /proc/stat. The real one would include the servers' processes."""
    times = " 0" * 10
    with open("stat", "r+") as file:
        file.write(f"cpu {times}\ncpu0{times}\nbtime 0\nprocs_running {runnable + 1:06}\n")


def emulate_home_load():
    Path("stat").touch()
    report_home_load(0)
    shell("mount --bind stat /proc/stat")


def time_to_fill(cluster, options):
    """Returns the seconds until 90% of the servers' CPUs are busy, and the percentage reached."""
    began = time.monotonic()
    while True:
        time.sleep(SAMPLE_SECONDS)
        runnable = Counter(it.node for it in cluster.processes() if it.is_runnable and not it.is_mos)
        report_home_load(runnable.pop(HOME, 0))
        percent = 100 * sum(min(it, options.cpus) for it in runnable.values()) / (cluster.cpus - 1)
        elapsed = time.monotonic() - began
        if percent >= 90 or elapsed > options.limit:
            return elapsed if percent >= 90 else float("inf"), percent


def end_spinning(job):
    os.killpg(job.pid, signal.SIGURG)
    return job.poll() is not None


def fill(options, link, kind):
    """Seconds until 90% of the CPUs of {servers} servers with {cpus} each are busy ("inf": not within {limit} s).
    Emulated: the servers share one real CPU, which their tasks keep yielding, and the later run is given
    the history of workers that computed for a minute. This shows placement, not speed-up."""
    shell("gcc -O2 -o spin spin.c; gcc -O2 -shared -fPIC -o spin.so spin.c")
    os.environ["MOS_PROGRAMS"] = os.path.abspath("history")
    emulate_home_load()
    cluster, row = Cluster(link, options.servers, options.cpus), {}
    # A real server has an idle CPU for its daemons. Without one, its link would seem slow.
    for daemon in cluster.processes():
        if daemon.node != HOME:
            shell(f"chrt --all-tasks --reset-on-fork --rr --pid 1 {daemon.pid}")
    Path("tasks").write_text("".join(f"{n}\n" for n in range(cluster.cpus)))
    command, worker = {
        "pool": (f"{PYTHON} spin.py {cluster.cpus}", f"{sys.executable} (forked)"),
        "xargs": (f"xargs -a tasks -n1 -P{cluster.cpus} $PWD/spin", os.path.abspath("spin")),
    }[kind]
    for run in "first", "later":
        progress(run)
        before, job = sent_mb(), cluster.start(f"{options.mosrun} --workers {command}")
        row[run], row[f"% busy, {run}"] = time_to_fill(cluster, options)
        row[f"MB sent, {run}"] = sent_mb() - before
        report_home_load(0)
        wait_until(lambda: end_spinning(job), "the end of the job")
        assert sorted(map(int, finish(job).split())) == [n * n for n in range(cluster.cpus)], "wrong results"
        if run == "first":
            # The warden saves the history, and the load reports expire.
            time.sleep(2)
            finish(cluster.start(f"echo '60 {worker}' >history"))
    return row


def home_cpu_seconds():
    """The CPU time of the user's processes at home, and of the children that they have reaped."""
    home, ticks = os.readlink("/proc/self/ns/pid"), 0
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            if f"\nUid:\t{USER}\t" in (process / "status").read_text() and os.readlink(process / "ns/pid") == home:
                ticks += sum(map(int, (process / "stat").read_text().rpartition(")")[2].split()[11:15]))
    return ticks / os.sysconf("SC_CLK_TCK")


def wide(options, link, kind, servers):
    """A default pool whose tasks sleep for 10 s, under a login node's limit of 1,024 to 4,096 fds. The start lasts until
    90% of the workers have run a task, and as many must be on servers then. Its costs are per worker, and the steady traffic per worker and second.
    One server then expels its guests and another is killed, and the result must be right. Emulated: the servers declare 32 CPUs each,
    and share one real CPU."""
    workers, steady_seconds = 32 * servers, 30
    cluster, pids = Cluster(link, servers, cpus=32), Path("pids")
    finish(cluster.start("touch pids"))

    def wait_for_workers(count, skipped=0):
        deadline = time.monotonic() + TIMEOUT
        while len(set(pids.read_text().split()[skipped:])) < count:
            assert job.poll() is None and time.monotonic() < deadline, "too few workers run tasks"
            time.sleep(0.5)

    began, cpu, sent = time.monotonic(), home_cpu_seconds(), sent_mb()
    job = cluster.start(f"prlimit --nofile=1024:4096 {options.mosrun} --workers={workers} {PYTHON} sleepers.py {kind} {workers}")
    wait_for_workers(0.9 * workers)
    row = {
        "workers": workers,
        "start, s": time.monotonic() - began,
        "home's CPU, ms": 1e3 * (home_cpu_seconds() - cpu) / workers,
        "MB sent": (sent_mb() - sent) / workers,
    }
    assert len(cluster.remote_programs()) >= 0.9 * workers, "too few workers are on servers"
    progress("steady")
    time.sleep(steady_seconds)
    sent, received = sent_mb(), received_mb()
    time.sleep(steady_seconds)
    row["steady kB sent"] = 1e3 * (sent_mb() - sent) / workers / steady_seconds
    row["steady kB received"] = 1e3 * (received_mb() - received) / workers / steady_seconds
    progress("losses")
    finish(cluster.start("mosctl expel", cluster.servers[0]))
    os.killpg(cluster.daemons[1].pid, signal.SIGKILL)
    wait_for_workers(0.8 * workers, len(pids.read_text().split()))
    Path("stop").touch()
    finish(job)
    return row


def traffic(options, link, kind, servers, batches):
    """MB that home sends until workers, placed with mosmigrate, have each done a task. bytes-N: eight forked
    workers with numpy and 16 MB of their parent's random data go to N servers. bytes-pandas: three spawned
    workers that have imported pandas go to one server in turn. Emulated: the servers share one real CPU."""
    cluster, sizes = Cluster(link, servers, cpus=8), []
    expected = finish(cluster.start(f"{PYTHON} workers.py {kind} 0"))
    job = cluster.start(f"{options.mosrun} --workers -L -h {PYTHON} workers.py {kind} {sum(batches)}")
    pids = read_line(job).split()
    for count in batches:
        before = sent_mb()
        cluster.migrate([pids.pop() for _ in range(count)])
        compare([expected, ask(job)])
        sizes.append(sent_mb() - before)
    expect_remote(cluster, sum(batches))
    each = zip(["first worker", "second", "third"], sizes) if len(sizes) > 1 else []
    return {"all workers": sum(sizes), **dict(each)}


def imports(options, link, module):
    """Seconds to start Python on a server and import a module. Each run is a new job."""
    cluster, row, outputs = Cluster(link), {}, []
    command = f"{PYTHON} -uc 'import sys, {module}; print(dir({module})); sys.stdin.read()'"
    finish(cluster.start(command))
    remote = f"{options.mosrun} -L -r{cluster.servers[0]}"
    for side, prefix in ("home alone", ""), ("first", remote), ("second", remote):
        progress(side)
        before, began, job = sent_mb(), time.monotonic(), cluster.start(f"{prefix} {command}")
        outputs.append(read_line(job))
        row[side] = time.monotonic() - began
        if prefix:
            row[f"MB sent, {side}"] = sent_mb() - before
            expect_remote(cluster, 1)
        finish(job)
    compare(outputs)
    return row


def data(options, link, kind):
    """MB/s of inputs and results with two workers, which mosmigrate has placed. "home s/GB" is the CPU time
    of all processes at home, and "requests/MB" counts those to deputies. text: 20 MB, line by line.
    thumbnails: of 2,000 JPEG files. send, return: arrays of 20 MB. read, write: files of 50 and 100 MB."""
    trace = Path("trace").absolute()
    trace.touch()
    os.environ.update(MOS_LOG="mos::migrate::deputy=trace/request", MOS_LOG_FILE=str(trace))
    cluster, row, outputs = Cluster(link, cpus=2), {}, []

    def counters():
        return home_cpu_seconds(), trace.read_bytes().count(b"] request ")

    for side in ["home alone", "mos", "Dask"][:: options.direction]:
        progress(side)
        prefix = f"{options.mosrun} --workers -L -h" if side == "mos" else ""
        with cluster.dask(cluster.servers * 2, threads=1) if side == "Dask" else contextlib.nullcontext():
            job = cluster.start(f"{prefix} {PYTHON} data.py {kind} {'dask' if side == 'Dask' else 'pool'}")
            pids = read_line(job).split()
            if side == "mos":
                cluster.migrate(pids)
            before, elapsed = counters(), float(ask(job))
            seconds, requests = (new - old for old, new in zip(before, counters()))
            if side == "mos":
                expect_remote(cluster, 2)
            outputs.append(finish(job))
        megabytes = float(outputs[-1].split()[0])
        row[side] = megabytes / elapsed
        if side != "home alone":
            row[f"home s/GB, {side}"] = 1000 * seconds / megabytes
        if side == "mos":
            row["requests/MB"] = requests / megabytes
    compare(outputs)
    return dict(sorted(row.items(), key=lambda it: "/" in it[0]))


def free(options, link, kind):
    """MB/s of the data rows' tasks, repeated for 7 s, when mos places a worker for each of three CPUs itself.
    Start-up is not counted, and home alone has two workers. Emulated: the server's two CPUs are one real one."""
    emulate_home_load()
    cluster, row, outputs = Cluster(link, cpus=2), {}, []
    for side, prefix in [("home alone", ""), ("mos", f"{options.mosrun} --workers")][:: options.direction]:
        progress(side)
        job = cluster.start(f"{prefix} {PYTHON} data.py {kind} free")
        read_line(job)
        began, before, after = time.monotonic(), cluster.remote_programs(), {}
        print(file=job.stdin, flush=True)
        while not has_output(job, SAMPLE_SECONDS):
            assert time.monotonic() < began + TIMEOUT, f"timed out: {side}"
            report_home_load(sum(it.node == HOME and it.is_runnable and not it.is_mos for it in cluster.processes()))
            after.update(cluster.remote_programs())
        remote = sum(it - before.get(pid, 0) for pid, it in after.items()) / (time.monotonic() - began)
        seconds = float(read_line(job))
        report_home_load(0)
        outputs.append(finish(job))
        row[side] = float(outputs[-1].split()[0]) / seconds
        if prefix:
            row["% remote"] = 100 * remote
    compare(outputs)
    speed_up = row["mos"] / row["home alone"]
    check_speed_up("mos", speed_up)
    return {"speed-up": speed_up, **row}


@contextlib.contextmanager
def memory_cgroup(pids, megabytes):
    """Moves these processes to a cgroup with this limit and no swap."""
    is_v1 = os.path.isdir("/sys/fs/cgroup/memory")
    group = Path("/sys/fs/cgroup", "memory" if is_v1 else "", Path.cwd().parent.name)
    group.mkdir()
    try:
        (group / ("memory.limit_in_bytes" if is_v1 else "memory.max")).write_text(f"{megabytes}M")
        (group / ("memory.swappiness" if is_v1 else "memory.swap.max")).write_text("0")
        for pid in pids:
            (group / "cgroup.procs").write_text(str(pid))
        yield
    finally:
        while members := (group / "cgroup.procs").read_text().split():
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(members[0]), signal.SIGKILL)
        group.rmdir()


def memory(options, link, kind):
    """32 workers each hold 300 MB. Home's mosd and the job share a cgroup of 1 GiB; "home MB" is their sampled PSS.
    Emulated: four servers of eight CPUs share one real CPU."""
    cluster, workers, size, peak = Cluster(link, servers=4, cpus=8), 32, 300, 0
    Path("tasks").write_text(f"{size}\n" * workers)
    command = f"{PYTHON} hold.py {kind} {workers} {size}"
    if kind == "xargs":
        command = f"xargs -a tasks -n1 -P{workers} {PYTHON} hold.py single {workers}"
    job = cluster.start(f"sh -c 'read go; exec {options.mosrun} --workers {command}'")

    def is_holding():
        nonlocal peak
        assert job.poll() is None, f"status {job.returncode} from: {command}"
        peak = max(peak, home_megabytes())
        return len(list(Path().glob("holding/*"))) == workers

    with memory_cgroup([cluster.daemons[-1].pid, job.pid], 1024):
        print(file=job.stdin, flush=True)
        wait_until(is_holding, "the workers")
        row = {"remote workers": len(cluster.remote_programs()), "home MB, peak": peak}
        Path("release").touch()
        compare([sum(map(int, finish(job).split())), workers * size])
    return row


ROWS = {
    **{f"speed-{job}": (speed, job, short) for job, (short, _) in TASKS.items()},
    **{f"minute-{job}": (speed, job, long) for job, (_, long) in TASKS.items()},
    **{f"start-{it}": (start, it) for it in ("joblib", "spawn")},
    **{f"rate-{it}": (rate, it) for it in ("pool", "executor", "joblib")},
    "rate-commands": (rate, "pool", "command"),
    "protection-pool": (protection, "call"),
    "protection-commands": (protection, "command"),
    "survive-python": (survive, "python", "pool"),
    "survive-sort": (survive, "sort", "executor"),
    "survive-tree": (survive, "tree", "joblib"),
    **{f"gain-{ms}-{kb}": (gain, ms, kb) for ms, kb in GAINS},
    **{f"messages-{it}": (messages, it) for it in MESSAGES},
    **{f"loss-{job}-{it}": (loss, job, it) for job in LOSSES for it in ("no-survive", "default", "retry-tasks", "survive")},
    **{f"fill-{it}": (fill, it) for it in ("pool", "xargs")},
    "wide-pool": (wide, "pool", 32),
    "wide-joblib": (wide, "joblib", 8),
    **{f"bytes-{it}": (traffic, "numpy", it, [8]) for it in (1, 8)},
    "bytes-pandas": (traffic, "pandas", 1, [1, 1, 1]),
    **{f"memory-{it}": (memory, it) for it in ("pool", "joblib", "xargs")},
    **{f"import-{it}": (imports, it) for it in ("numpy", "pandas")},
    **{f"data-{it}": (data, it) for it in DATA},
    **{f"free-{it}": (free, it) for it in DATA},
}
