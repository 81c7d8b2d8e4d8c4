"""Runs commands in a playground, and makes a server fail when a command is at its gate.

Reads one request from each line of standard input, and prints one reply, both in JSON.
The playground ends all remaining processes when this one exits.
"""

import fcntl
import json
import os
import select
import signal
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import isolation
import processes
from program import LOSSES, NETWORK_FAILURES, SLOW_FAILURES

SERVERS = 2, 3
POLL_SECONDS, IDLE_SECONDS = 0.02, 0.5
# Longer than the MOS_NETWORK_TIMEOUT that cluster.py sets, and the time to notice a stop.
PAUSE_SECONDS = 16
# The shortest outage-timeout that mos accepts.
OUTAGE_SECONDS = 45
RESTART_SECONDS, RESTART_CHECKS = 2, 10
UNFINISHED = 75


def node_file(node, name):
    return Path(os.environ["MOS_PLAYGROUND"], f"node-{node}", "etc/mosix", name)


def mosd(node):
    return int(node_file(node, "var/mosd.pid").read_text())


def count_guests(node):
    lines = map(processes.command_line, processes.descendants(mosd(node)))
    return sum(bool(it) and not it.startswith("mos-") for it in lines)


def restarter(node):
    """Returns a function that starts the node's mosd again, as after a reboot."""
    pid = mosd(node)
    words, variables = (
        Path(f"/proc/{pid}/{it}").read_text().split("\0")[:-1]
        for it in ("cmdline", "environ")
    )
    program, cpus = os.readlink(f"/proc/{pid}/exe"), os.sched_getaffinity(pid)

    def knows_all(variables):
        command = [Path(os.environ["MOS_PLAYGROUND"], "bin/mosctl"), "localstatus"]
        result = subprocess.run(
            command, env=variables, capture_output=True, check=False
        )
        return b"3 of 3 nodes respond" in result.stdout

    def restart():
        environment = dict(it.split("=", 1) for it in variables)
        with open(node_file(node, "var/mosd.log"), "ab") as log:
            daemon = subprocess.Popen(
                words,
                executable=program,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        os.sched_setaffinity(daemon.pid, cpus)
        for _ in range(RESTART_CHECKS):
            time.sleep(RESTART_SECONDS / RESTART_CHECKS)
            if knows_all(environment) and knows_all(None):
                return True
        return False

    return restart


def drain(node):
    """Does what the manager of "mos up --listen" does if the node's successor is late."""

    def tool(name, *words):
        command = [Path(os.environ["MOS_PLAYGROUND"], "bin", name), *map(str, words)]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    rows = map(str.split, tool("mosps").stdout.splitlines())
    pids = [it[0] for it in rows if it[2:3] == [str(node)]]
    node_file(node, "up.joins").write_text("0\n")
    with open(node_file(1, "var/up.thaws"), "wb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        for target in "preempt", sum(SERVERS) - node, "continue":
            for pid in pids:
                tool("mosmigrate", "--wait", pid, target)
    node_file(node, "up.joins").unlink()


def save_and_restart(job, checkpoint):
    """Returns the new first process, which writes to the same pipes."""
    tools = Path(os.environ["MOS_PLAYGROUND"], "bin")
    with ExitStack() as stack:
        stdout, stderr = (
            stack.enter_context(open(f"/proc/self/fd/{it.fileno()}", "wb"))
            if it
            else subprocess.DEVNULL
            for it in (job.stdout, job.stderr)
        )
        save = ["--exit-status", str(UNFINISHED), str(job.pid), "chkexit"]
        # A refusal appears as a difference in standard error.
        saved = subprocess.run(
            [tools / "mosmigrate", *save],
            stdout=subprocess.DEVNULL,
            stderr=stderr,
            check=False,
        )
        if saved.returncode != 0 or job.wait() != UNFINISHED:
            return job
        return subprocess.Popen(
            [tools / "mosrun", "-R", checkpoint],
            stdin=subprocess.DEVNULL,
            stdout=stdout,
            stderr=stderr,
            start_new_session=True,
        )


class Gate:
    """See program.Program."""

    def __init__(self, path, failure):
        self.path, self.failure = Path(path), failure
        self.is_open = self.was_remote = self.has_loss = False
        # What ends a failure that lasts for a while, and when.
        self.ending, self.end_time = None, 0
        self.restart = None
        # The job's first process, which a restart replaces.
        self.job = None
        self.older_pids = set(processes.all_pids())
        if failure == "cut":
            for node in 1, *SERVERS:
                node_file(node, "outage-timeout").write_text(f"{OUTAGE_SECONDS}s\n")
        for node in 0, *SERVERS:
            (self.path / str(node)).mkdir(parents=True)

    def poll(self):
        if time.monotonic() > self.end_time:
            self.end_failure()
        if self.is_open:
            return
        pids = set(processes.all_pids())
        self.older_pids &= pids
        for pid in pids - self.older_pids:
            parent, name = os.path.split(processes.directory(pid))
            if parent == str(self.path):
                self.fail(int(name) or max(SERVERS, key=count_guests))
                (self.path / "open").touch()
                self.is_open = True
                return

    def fail(self, node):
        self.was_remote = count_guests(node) > 0
        if self.failure == "restart":
            self.job = save_and_restart(self.job, self.path / "saved.1")
            return
        if self.failure == "none" or not self.was_remote:
            return
        if self.failure == "drain":
            drain(node)
            return
        self.has_loss = self.failure in LOSSES
        self.end_time = time.monotonic() + PAUSE_SECONDS
        if self.failure in NETWORK_FAILURES:
            address = node_file(node, "mosip").read_text().strip()
            isolation.set_connected(address, False)
            if self.failure == "outage":
                self.ending = lambda: isolation.set_connected(address, True)
            return
        if self.failure == "kill":
            self.restart = restarter(node)
        stopped = processes.signal_tree(mosd(node), signal.SIGSTOP)
        number = signal.SIGCONT if self.failure == "pause" else signal.SIGKILL
        self.ending = lambda: processes.signal_all(stopped, number)
        if self.failure == "kill":
            self.end_failure()

    def end_failure(self):
        ending, self.ending = self.ending, None
        if ending:
            ending()


def start(request):
    # A job that leads a session cannot be saved with an orphan, such as the template of workers.
    leads_session = request["failure"] != "restart"

    def prepare():
        if not leads_session:
            os.setpgrp()
        # The runner may have been started in the background, or by nohup.
        for number in signal.SIGHUP, signal.SIGINT, signal.SIGQUIT:
            signal.signal(number, signal.SIG_DFL)
        if request["cpus"]:
            os.sched_setaffinity(0, request["cpus"])

    path = request["output_file"]
    with open(path or os.devnull, "wb") as file:
        return subprocess.Popen(
            request["command"],
            cwd=request["directory"],
            env={**os.environ, **request["environment"]},
            stdin=subprocess.DEVNULL,
            stdout=file if path else subprocess.PIPE,
            stderr=subprocess.PIPE,
            start_new_session=leads_session,
            preexec_fn=prepare,  # noqa: PLW1509
        )


def list_remaining(directory):
    """Guests run in other directories."""
    return [
        f"{pid} {line[:100]}"
        for pid in processes.all_pids()
        if processes.directory(pid).startswith(os.path.dirname(directory))
        and not (line := processes.command_line(pid)).startswith("mos-")
    ]


def run(request, gate):
    """As in a pipeline, a command has ended only when its output is closed."""
    deadline = time.monotonic() + request["timeout"]
    deadline += OUTAGE_SECONDS * (request["failure"] in SLOW_FAILURES)
    job = start(request)
    stdout, stderr = job.stdout, job.stderr
    outputs = {stdout: b"", stderr: b""}
    pipes = [it for it in outputs if it]
    while (pipes or job.poll() is None) and time.monotonic() < deadline:
        is_idle = pipes and (not gate or gate.is_open)
        pause = IDLE_SECONDS if is_idle else POLL_SECONDS
        for pipe in select.select([sys.stdin, *pipes], [], [], pause)[0]:
            if pipe is sys.stdin:  # The runner has ended.
                sys.exit()
            data = os.read(pipe.fileno(), 1 << 16)
            outputs[pipe] += data
            if not data:
                pipes.remove(pipe)
                pipe.close()
        if gate:
            gate.job = job
            gate.poll()
            job = gate.job
    status = None if pipes else job.poll()
    if gate:
        gate.end_failure()
    return {
        "status": status,
        "stdout": outputs[stdout].decode(errors="replace"),
        "stderr": outputs[stderr].decode(errors="replace"),
        "processes": list_remaining(request["directory"]) if status is None else [],
        "was_remote": bool(gate and gate.was_remote),
        "has_loss": bool(gate and gate.has_loss),
    }


def serve():
    """The request "restart" is for the server that was killed. Its reply is its success."""
    print("ready", flush=True)
    restart = None
    for request in map(json.loads, sys.stdin):
        if request == "restart":
            reply = bool(restart and restart())
        else:
            gate = request["gate"] and Gate(request["gate"], request["failure"])
            reply = run(request, gate)
            restart = gate.restart if gate else restart
        print(json.dumps(reply), flush=True)


if __name__ == "__main__":
    serve()
