"""The log, the metrics, the dashboard and the commands agree on batch jobs, modes and losses."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys

from client import api, etc, metrics, run, until

LOGS = {node: etc(node) / "var/mosd.log" for node in (1, 2)}


def logged(node, pattern):
    return until(pattern, lambda: re.search(pattern, LOGS[node].read_text()))


def start(*command):
    return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE)


def total(pattern):
    return sum(value for series, value in metrics().items() if re.search(pattern, series))


def batch_counts(node):
    status = json.loads(run("mosctl", "status", node, "--json"))["status"]
    return status["batch_running"], status["batch_started"]


def kill_host(job):
    logged(1, f"process {job.pid} .*migrated from node 1 .* to node 2")
    host = logged(2, rf"process {job.pid} .*mos-host (\d+)")[1]
    os.kill(int(host), signal.SIGKILL)
    logged(2, f"mos-host {host} .* killed by signal 9")


program = etc(1) / "my files/long nap"
program.parent.mkdir()
program.symlink_to(shutil.which("sleep"))
batch = start("mosbatch", "-q", "-2", program, "1000")
(row,) = until("a row", lambda: [it for home in api("processes") for it in home["processes"]])
assert (row["pid"], row["command"], row["state"]) == (batch.pid, "long nap", "batch"), row
assert until("the queue", lambda: api("queue")["jobs"])[0]["command"] == "long nap"
assert json.loads(run("mosps", "-A", "--json"))[0]["where"] == {"Away": row["node"]}
until("mosps", lambda: "long nap 1000" in run("mos", "at", 2, "mosps", "-V"))
assert (batch_counts(1), batch_counts(2)) == ((0, 1), (1, 0))
assert "still running" in run("sh", "-c", "mos at 2 mosctl expel 2>&1")
until("the gauge", lambda: total("node_batch_jobs") == 1)
os.kill(int(logged(2, r"mos-relay (\d+)")[1]), signal.SIGKILL)
assert batch.wait() == 255
logged(1, f"batch job {batch.pid} .* on node 2 .* was lost")

# A failing program, a kill by the user and a rollback are not losses.
assert start("mosbatch", "-2", "false").wait() == 1
logged(1, r"\(false\) .* exited with status 1")
assert start("mosrun", "-2", "sh", "-c", "kill -9 $$").wait() == -9
job = start("mosrun", "-L", "--survive", "sh", "-c", "echo; while :; do :; done")
job.stdout.readline()
run("mosmigrate", "--wait", job.pid, 2)
kill_host(job)
logged(1, f"process {job.pid} .* continues at home")
job.kill()

THREADS = """
import _thread, time
for _ in range(3): _thread.start_new_thread(time.sleep, (1000,))
print(flush=True); time.sleep(1000)
"""
job = start("mosrun", "--no-intercept", "-L", "-2", sys.executable, "-Sc", THREADS)
job.stdout.readline()
kill_host(job)
assert job.wait() == -9
logged(1, f"process {job.pid} .* was lost: its connection to node 2")
assert LOGS[1].read_text().count("was lost") == 2, LOGS[1].read_text()
until("the counters", lambda: total('lost.*"process"') == total('lost.*"batch"') == 1)
until("no batch jobs", lambda: batch_counts(1) == batch_counts(2) == (0, 0))

for node, mode in (2, "stay"), (1, "block"), (3, "block"):
    run("mos", "at", node, "mosctl", mode)
notes = run("mosctl", "doctor")
assert "disabled on node 2 (" in notes and "blocked on this node, node 3 (" in notes, notes
