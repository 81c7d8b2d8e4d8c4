"""Runs commands in a playground, and makes a server fail when a command is at its gate.

Reads one request from each line of standard input, and prints one reply, both in JSON.
The playground ends all remaining processes when this one exits.
"""

import json
import os
import select
import signal
import subprocess
import sys
import time
from pathlib import Path

import processes

SERVERS = 2, 3
POLL_SECONDS = 0.02
# Longer than the MOS_NETWORK_TIMEOUT that cluster.py sets.
PAUSE_SECONDS = 12


def mosd(node):
    root = Path(os.environ["MOS_PLAYGROUND"], f"node-{node}")
    return int((root / "etc/mosix/var/mosd.pid").read_text())


def count_guests(node):
    lines = map(processes.command_line, processes.descendants(mosd(node)))
    return sum(bool(it) and not it.startswith("mos-") for it in lines)


class Gate:
    """See program.Program."""

    def __init__(self, path, failure):
        self.path, self.failure = Path(path), failure
        self.is_open = self.was_remote = self.has_loss = False
        self.paused, self.pause_end = [], 0
        for node in 0, *SERVERS:
            (self.path / str(node)).mkdir(parents=True)

    def poll(self):
        if self.paused and time.monotonic() > self.pause_end:
            self.resume()
        if self.is_open:
            return
        for pid in processes.all_pids():
            parent, name = os.path.split(processes.directory(pid))
            if parent == str(self.path):
                self.fail(int(name) or max(SERVERS, key=count_guests))
                (self.path / "open").touch()
                self.is_open = True
                return

    def fail(self, node):
        self.was_remote = count_guests(node) > 0
        if self.failure == "none" or not self.was_remote:
            return
        stopped = processes.signal_tree(mosd(node), signal.SIGSTOP)
        if self.failure == "kill":
            processes.signal_all(stopped, signal.SIGKILL)
            self.has_loss = True
        else:
            self.paused, self.pause_end = stopped, time.monotonic() + PAUSE_SECONDS

    def resume(self):
        processes.signal_all(self.paused, signal.SIGCONT)
        self.paused = []


def start(request):
    def prepare():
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
            start_new_session=True,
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


def run(request):
    """As in a pipeline, a command has ended only when its output is closed."""
    gate = request["gate"] and Gate(request["gate"], request["failure"])
    deadline = time.monotonic() + request["timeout"]
    deadline += PAUSE_SECONDS * (request["failure"] == "pause")
    job = start(request)
    outputs = {job.stdout: b"", job.stderr: b""}
    pipes = [it for it in outputs if it]
    while (pipes or job.poll() is None) and time.monotonic() < deadline:
        for pipe in select.select([sys.stdin, *pipes], [], [], POLL_SECONDS)[0]:
            if pipe is sys.stdin:  # The runner has ended.
                sys.exit()
            data = os.read(pipe.fileno(), 1 << 16)
            outputs[pipe] += data
            if not data:
                pipes.remove(pipe)
                pipe.close()
        if gate:
            gate.poll()
    status = None if pipes else job.poll()
    if gate:
        gate.resume()
    return {
        "status": status,
        "stdout": outputs[job.stdout].decode(errors="replace"),
        "stderr": outputs[job.stderr].decode(errors="replace"),
        "processes": list_remaining(request["directory"]) if status is None else [],
        "was_remote": bool(gate and gate.was_remote),
        "has_loss": bool(gate and gate.has_loss),
    }


if __name__ == "__main__":
    print("ready", flush=True)
    for line in sys.stdin:
        print(json.dumps(run(json.loads(line))), flush=True)
