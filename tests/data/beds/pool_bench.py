#!/usr/bin/env python3
"""Usage, as root: pool_bench.py BINARY lan|laptop WORKERS SECONDS KIND...

Measures the tasks per second of a Python pool whose tasks sleep for SECONDS. An ordinary user runs a
new cluster with encrypted links. Home has CPU 0; four servers share CPU 1 and one emulated link
(lan: 0.2 ms, 1 Gbit/s; laptop: 25 ms, 50 Mbit/s). The kinds take turns, for three rounds:

  pool, executor, joblib   under mosrun, with workers placed by mosmigrate
  dask                     two processes on the servers, with WORKERS threads in all
  home, native             a pool that stays at home, with and without mosrun

This interpreter must be usable by all users. ENCRYPTION=off selects direct, unencrypted links.
"""
import multiprocessing
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

LINKS = {"lan": (0.2e-3, 1e9, 9000), "laptop": (25e-3, 50e6, 1500)}
# delay.c has one link for each last byte of an address.
HOME, SERVERS = "10.87.0.1", [f"10.87.{n}.2" for n in range(1, 5)]
USER, ROUNDS, ROUND_SECONDS = 4711, 3, 3


def mapper(kind, workers):
    fork = multiprocessing.get_context("fork")
    if kind == "dask":
        import distributed

        client = distributed.Client(n_workers=0, host=HOME, scheduler_port=8786, dashboard_address=None)
        client.wait_for_workers(2)
        return lambda tasks: client.gather(client.map(time.sleep, tasks, pure=False))
    if kind == "joblib":
        import joblib

        return lambda tasks: joblib.Parallel(workers, batch_size=1)(map(joblib.delayed(time.sleep), tasks))
    if kind == "executor":
        from concurrent.futures import ProcessPoolExecutor

        executor = ProcessPoolExecutor(workers, fork)
        return lambda tasks: list(executor.map(time.sleep, tasks))
    pool = fork.Pool(workers)
    return lambda tasks: pool.map(time.sleep, tasks, 1)


def job(kind, workers, seconds):
    """Prints its workers' pids, and then one rate for each line of input."""
    run, count = mapper(kind, workers), 8 * workers
    run([0.1] * workers)
    print(*[it.pid for it in multiprocessing.active_children()], flush=True)
    for _ in sys.stdin:
        start = time.monotonic()
        assert run([seconds] * count) == [None] * count
        rate = count / (time.monotonic() - start)
        count = max(8 * workers, int(rate * ROUND_SECONDS))
        print(rate, flush=True)


def shell(script):
    return subprocess.check_output(["sh", "-ec", script], text=True)


def start(node, command, **options):
    place = "taskset -c 0" if node == HOME else "nsenter --net=/run/netns/servers taskset -c 1"
    user = f"setpriv --reuid={USER} --regid={USER} --clear-groups env MOSIX_ROOT={os.getcwd()}/{node}"
    return subprocess.Popen(f"exec {place} {user} {command}", shell=True, text=True, stderr=open("log", "a"), **options)


def output(command):
    return start(HOME, command, stdout=subprocess.PIPE).communicate()[0]


def create_network(source, round_trip, bits, mtu):
    shell(f"gcc -O2 -DONE_WAY_SECONDS={round_trip / 2} -DBYTE_SECONDS={8 / bits} -o delay {source}/delay.c")
    subprocess.Popen(["taskset", "-c", "1", "./delay"], stdout=subprocess.PIPE).stdout.readline()
    shell(f"""mount -t tmpfs run /run; mount -t tmpfs shm /dev/shm; ip netns add servers
        ip link add cable type veth peer name cable netns servers
        for ip in ip 'ip -n servers'; do $ip link set lo up; $ip link set cable mtu {mtu} up; done
        ip link set relay mtu {mtu} txqueuelen 10000 up; ip addr add {HOME}/16 dev cable
        for address in {" ".join(SERVERS)}; do
            ip -n servers addr add $address/16 dev cable; ip rule add priority 1 iif lo to $address lookup 7
        done
        cd /proc/sys/net/ipv4
        echo 1 | tee ip_forward conf/all/accept_local; echo 0 | tee ip_early_demux conf/*/rp_filter
        ip route add default dev relay src {HOME} table 7
        for protocol in 6 17; do ip rule add priority 2 iif cable ipproto $protocol lookup 7; done
        ip rule add priority 3 lookup local; ip rule del priority 0""")


def create_cluster():
    nodes = [HOME] + SERVERS
    for node in nodes:
        etc = Path(node, "etc/mosix")
        (etc / "var").mkdir(parents=True)
        settings = {"mosix.map": "\n".join(f"{it} 1 p" for it in nodes), "mosip": node, "secret": "for a benchmark only"}
        settings.update(ports="tcp 25300\nudp 25300", encryption=os.getenv("ENCRYPTION", "required"))
        for name, text in settings.items():
            (etc / name).write_text(text + "\n")
            (etc / name).chmod(0o600)
    shell(f"chown -R {USER}:{USER} .")
    for node in nodes:
        start(node, "mosd -f --cpus 1 --no-balance")
    deadline = time.monotonic() + 60
    while output("mos nproc") != f"{len(nodes)}\n":
        assert time.monotonic() < deadline, Path("log").read_text()
        time.sleep(0.2)


def place(kind, pids):
    def sent_mb():
        return int(Path("/proc/net/dev").read_text().split("cable:")[1].split()[8]) / 1e6

    began, before = time.monotonic(), sent_mb()
    commands = [f"mosmigrate --wait {pid} {SERVERS[n % len(SERVERS)]} >&2" for n, pid in enumerate(pids)]
    assert not any([it.wait() for it in [start(HOME, it) for it in commands]]), Path("log").read_text()
    print(f"{kind}: {len(pids)} workers placed in {time.monotonic() - began:.1f} s with {sent_mb() - before:.0f} MB")


def measure(workers, seconds, *kinds):
    jobs, rates, remote = {}, {kind: [] for kind in kinds}, 0
    for kind in kinds:
        mosrun = "" if kind in ("dask", "native") else "mosrun --workers -L -h"
        command = f"{mosrun} {sys.executable} bench.py --job {kind} {workers} {seconds}"
        jobs[kind] = start(HOME, command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        for server in SERVERS[:2] if kind == "dask" else []:
            options = f"--no-nanny --no-dashboard --nthreads {int(workers) // 2}"
            start(server, f"{sys.executable} -m distributed.cli.dask_worker {HOME}:8786 {options}")
        pids = jobs[kind].stdout.readline().split()
        if mosrun and kind != "home":
            place(kind, pids)
            remote += len(pids)
    # The first round only sizes the others.
    for kind in kinds * (1 + ROUNDS):
        print(file=jobs[kind].stdin, flush=True)
        rates[kind].append(float(jobs[kind].stdout.readline() or sys.exit(Path("log").read_text())))
    for kind, (_, *values) in rates.items():
        print(f"{kind}: {statistics.median(values):.1f} tasks/s ({min(values):.1f} to {max(values):.1f})")
    listing = output("mosps")
    print(f"{sum(map(listing.count, SERVERS))} of {remote} workers are still remote")


if sys.argv[1:2] == ["--job"]:
    job(sys.argv[2], int(sys.argv[3]), float(sys.argv[4]))
elif len(sys.argv) < 6 or sys.argv[2] not in LINKS:
    sys.exit(__doc__)
elif os.getpid() != 1:
    with tempfile.TemporaryDirectory() as scratch:
        shutil.copy(__file__, f"{scratch}/bench.py")
        os.mkdir(f"{scratch}/bin")
        shell(shutil.copy(sys.argv[1], f"{scratch}/bin/mos") + " --install")
        os.environ.update(HOME=scratch, TMPDIR=scratch, OMP_NUM_THREADS="1", PATH=f"{scratch}/bin:{os.environ['PATH']}")
        isolated = "unshare --net --pid --fork --kill-child --mount-proc".split()
        sys.exit(subprocess.call([*isolated, sys.executable, "-u", os.path.abspath(__file__), *sys.argv[1:]], cwd=scratch))
else:
    create_network(os.path.dirname(__file__), *LINKS[sys.argv[2]])
    create_cluster()
    measure(*sys.argv[3:])
