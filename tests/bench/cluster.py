"""An ordinary user's cluster with encrypted links, in namespaces that the caller has created.

Home has one CPU. The servers share another, and one emulated link to home.
"""
import contextlib
import os
import re
import select
import shlex
import signal
import subprocess
import sys
import time
from collections import namedtuple
from pathlib import Path

Link = namedtuple("Link", "round_trip bits_per_second mtu")
LINKS = {"lan": Link(0.2e-3, 1e9, 9000), "laptop": Link(25e-3, 50e6, 1500)}
HOME, USER, TIMEOUT = "10.87.0.1", 4711, 600
PYTHON = shlex.quote(sys.executable)
DASK_WORKER = PYTHON + " -m distributed.cli.dask_worker --no-nanny --no-dashboard --nthreads {threads}"
CPUS = sorted(os.sched_getaffinity(0))
# The shell stays as init, to reap orphans.
NEW_PIDS = [*"unshare --pid --fork --kill-child --mount-proc sh -c".split(), '"$@"; exit', "init"]

Process = namedtuple("Process", "pid node is_mos is_runnable cpu_seconds")


def shell(script):
    subprocess.run(["sh", "-ec", script], stdout=sys.stderr, check=True)


def wait_until(condition, what):
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.2)


def has_output(job, timeout):
    return bool(select.select([job.stdout], [], [], timeout)[0])


def read_line(job):
    line = has_output(job, TIMEOUT) and job.stdout.readline()
    assert line, f"no output from: {job.args[-1]}"
    return line


def finish(job):
    """Closes the input of a job, which must then succeed. Returns its remaining output."""
    output = job.communicate(timeout=TIMEOUT)[0]
    assert job.returncode == 0, f"status {job.returncode} from: {job.args[-1]}"
    return output


def sent_mb():
    """What home has sent so far, including packet headers."""
    return int(Path("/proc/net/dev").read_text().split("cable:")[1].split()[8]) / 1e6


def received_mb():
    return int(Path("/proc/net/dev").read_text().split("cable:")[1].split()[0]) / 1e6


def home_overhead():
    """The CPU seconds of mos's own processes at home, by PID. Those of movers count for their warden."""
    found = {}
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError), open(f"/proc/{pid}/stat") as file:
            name, _, fields = file.read().partition("(")[2].rpartition(")")
            if name.startswith("mos") and name != "mos-mover" and os.sched_getaffinity(int(pid)) == {CPUS[0]}:
                ticks = fields.split()[11 : 15 if name == "mos-warden" else 13]
                found[int(pid)] = sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")
    return found


def home_megabytes():
    """The PSS of the job and of mos at home. The servers have pid namespaces of their own."""
    home, kilobytes = os.readlink("/proc/self/ns/pid"), 0
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            is_users = f"\nUid:\t{USER}\t" in (process / "status").read_text()
            if is_users and os.readlink(process / "ns/pid") == home:
                text = (process / "smaps_rollup").read_text()
                kilobytes += sum(map(int, re.findall(r"\nPss: *(\d+)", text)))
    return kilobytes * 1024 / 1e6


class Cluster:
    def __init__(self, link, servers=1, cpus=1):
        self.servers = [f"10.87.0.{n + 2}" for n in range(servers)]
        self.cpus = 1 + servers * cpus
        self.node_of_child = {}
        os.sched_setaffinity(0, [CPUS[1]])
        self.connect(LINKS[link])
        for node in HOME, *self.servers:
            self.configure(node)
        shell(f"chown -hR {USER}:{USER} .")
        self.daemons = [self.start(f"mosd -f --cpus {cpus}", it) for it in self.servers]
        self.daemons.append(self.start("mosd -f --cpus 1"))
        wait_until(lambda: self.start("mos nproc").communicate()[0] == f"{self.cpus}\n", "the nodes")

    def connect(self, link):
        shell(f"""mount -t tmpfs run /run; mount -t tmpfs shm /dev/shm; ip netns add servers
            ip link add cable type veth peer name cable netns servers
            for ip in ip 'ip -n servers'; do $ip link set lo up; $ip link set cable mtu {link.mtu} up; done
            ip addr add {HOME}/24 dev cable
            for it in {" ".join(self.servers)}; do ip -n servers addr add $it/24 dev cable; done""")
        delay = shlex.quote(str(Path(__file__).parents[1] / "data/beds/delay.sh"))
        shell(f"sh {delay} {link.round_trip} {link.bits_per_second}")

    def configure(self, node):
        etc = Path(node, "etc/mosix")
        (etc / "var").mkdir(parents=True)
        settings = {
            "mosix.map": "\n".join(f"{it} 1 p" for it in [HOME, *self.servers]),
            "mosip": node,
            "secret": "for a benchmark only",
            "ports": "tcp 25300\nudp 25300",
            "encryption": "required",
        }
        for name, text in settings.items():
            (etc / name).write_text(text + "\n")
            (etc / name).chmod(0o600)

    def start(self, command, node=HOME):
        if node == HOME:
            enter = ["taskset", "-c", str(CPUS[0])]
        else:
            enter = ["nsenter", "--net=/run/netns/servers", *NEW_PIDS]
        user = ["setpriv", f"--reuid={USER}", f"--regid={USER}", "--clear-groups"]
        directories = dict.fromkeys(["HOME", "MOSIX_ROOT", "TMPDIR"], os.path.abspath(node))
        with open("log", "a") as log:
            job = subprocess.Popen(
                [*enter, *user, "sh", "-c", f"exec {command}"],
                env=os.environ | directories, start_new_session=True, text=True,
                stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log,
            )
        self.node_of_child[job.pid] = node
        return job

    def processes(self):
        """Asks the kernel, not mos: a process is on the node where its ancestor was started."""
        stats = {}
        for pid in filter(str.isdigit, os.listdir("/proc")):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError), open(f"/proc/{pid}/stat") as file:
                name, _, fields = file.read().partition("(")[2].rpartition(")")
                stats[int(pid)] = name, fields.split()
        for pid, (name, fields) in stats.items():
            ancestor = pid
            while ancestor in stats and ancestor not in self.node_of_child:
                ancestor = int(stats[ancestor][1][1])
            if ancestor in self.node_of_child and name not in ("unshare", "sh") and fields[0] != "Z":
                seconds = (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
                yield Process(pid, self.node_of_child[ancestor], name.startswith("mos"), fields[0] == "R", seconds)

    def remote_programs(self):
        """The CPU seconds of each program on the servers, by PID."""
        return {it.pid: it.cpu_seconds for it in self.processes() if it.node != HOME and not it.is_mos}

    def migrate(self, pids):
        """Spreads processes evenly over the servers, all at once."""
        targets = zip(pids, self.servers * len(pids))
        for job in [self.start(f"mosmigrate --wait {pid} {server}") for pid, server in targets]:
            finish(job)

    def survives_turn(self, job, delay):
        """Whether a job answers a line of input if the first server's guests are killed `delay` seconds later."""
        print(file=job.stdin, flush=True)
        time.sleep(delay)
        for guest in list(self.processes()):
            if guest.node == self.servers[0] and not guest.is_mos:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(guest.pid, signal.SIGKILL)
        assert has_output(job, 120), "the job hangs"
        has_finished, log = bool(job.stdout.readline()), Path("log").read_text()
        assert has_finished or "AssertionError" not in log and "was lost" in log, "no clear failure"
        return has_finished

    @contextlib.contextmanager
    def distcc(self):
        """Runs distccd, without encryption, on the first server."""
        server = self.servers[0]
        os.environ.update(DISTCC_HOSTS=f"localhost/1 {server}/2", DISTCC_FALLBACK="0")
        job = self.start(f"distccd --daemon --no-detach --enable-tcp-insecure --listen {server} --allow {HOME}", server)
        listens = ["ss", "-N", "servers", "-Hltn", "sport = 3632"]
        wait_until(lambda: subprocess.check_output(listens), "distccd")
        yield
        os.killpg(job.pid, signal.SIGKILL)
        job.wait()

    @contextlib.contextmanager
    def dask(self, nodes, threads):
        """Runs a Dask cluster with TLS: the scheduler at home, and one worker on each of the nodes."""
        finish(self.start("openssl req -x509 -newkey ed25519 -nodes -subj /CN=dask -keyout key -out cert"))
        tls, address = "DASK_DISTRIBUTED__COMM__TLS", f"tls://{HOME}:8786"
        os.environ.update({"DASK_SCHEDULER_ADDRESS": address, f"{tls}__CA_FILE": "cert"})
        for role in "SCHEDULER", "WORKER", "CLIENT":
            os.environ.update({f"{tls}__{role}__CERT": "cert", f"{tls}__{role}__KEY": "key"})
        jobs = [self.start(f"{PYTHON} -m distributed.cli.dask_scheduler --host {address} --no-dashboard")]
        jobs += [self.start(DASK_WORKER.format(threads=threads), it) for it in nodes]
        finish(self.start(f"{PYTHON} -c 'import distributed; distributed.Client().wait_for_workers({len(nodes)})'"))
        yield
        for job in jobs:
            os.killpg(job.pid, signal.SIGKILL)
            job.wait()
