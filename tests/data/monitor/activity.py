"""The monitor on node 1 follows a process whose home is node 2, and a queued job."""

import os
import subprocess

from client import URL, api, get, metrics, run, start_monitor, stop_mosd, until

ARGUMENT = "987654"


def processes(url=URL):
    return {it["pid"]: it for home in api("processes", url) for it in home["processes"]}


one, two, three = (it["address"] for it in until("nodes", lambda: api("cluster")["nodes"]))
pid = subprocess.Popen(["mos", "at", "2", "mosrun", "-L", "sleep", ARGUMENT]).pid
job = subprocess.Popen(["mosrun", "-q", "-h", "sleep", ARGUMENT]).pid
for started in pid, job:
    until("the program", lambda: processes().get(started, {}).get("command") == "sleep")

# A process in a user namespace belongs to the user outside it.
unshare = ["unshare", "--map-user=54321", "--map-group=54321"]
if subprocess.call([*unshare, "true"]) == 0:
    inner = subprocess.Popen([*unshare, "mosrun", "-L", "sleep", ARGUMENT])
    listed = until("the namespace", lambda: processes().get(inner.pid))
    assert listed["user"] == processes()[job]["user"], listed
    inner.kill()

run("mosctl", "block")
for target in "1", "3", "1", "home", "3":
    status = subprocess.call(["mos", "at", "2", "mosmigrate", "--wait", str(pid), target])
    assert (status == 0) == (target != "1")
until("five attempts", lambda: len(api("migrations")) >= 5)
log = api("migrations")
assert sorted((it["from"], it["to"], it["outcome"]) for it in log) == [
    (two, one, "failed"),
    (two, three, "completed"),
    (two, three, "completed"),
    (three, one, "failed"),
    (three, two, "completed"),
], log
for it in log:
    assert (it["pid"], it["home"], it["command"]) == (pid, two, "sleep"), it
    assert "block" in it["error"] if it["outcome"] == "failed" else it["pause_ms"] > 0, it
expected = {"node": three, "state": "remote", "migrations": 3, "stays": "locked (mosrun -L)"}
until(expected, lambda: expected.items() <= processes()[pid].items())

for series, value in {
    f'mos_migrations_total{{node="{two}",outcome="completed"}}': 3,
    f'mos_migrations_total{{node="{two}",outcome="failed"}}': 2,
    f'mos_migration_pause_seconds_bucket{{node="{two}",le="+Inf"}}': 3,
    f'mos_processes{{node="{two}",location="remote"}}': 1,
    f'mos_node_guests{{node="{three}"}}': 1,
    f'mos_node_blocked{{node="{one}"}}': 1,
    'mos_queue_jobs{state="running"}': 1,
}.items():
    until(series, lambda: metrics().get(series) == value)

queue = api("queue")
assert [it["command"] for it in queue["jobs"]] == ["sleep"], queue
assert queue["shares"][0]["cpus"] == 1, queue
verbose, url = start_monitor("--arguments")
until("the job's arguments", lambda: f"sleep {ARGUMENT}" in get("/api/queue", url))
until("arguments", lambda: processes(url).get(job, {}).get("command") == f"sleep {ARGUMENT}")

with open(os.environ["MOSIX_ROOT"] + "/etc/mosix/queue.conf", "w") as conf:
    conf.write("max-running 0")
run("mossetpe")
lines = subprocess.Popen(["mosrun", "-q", "-S1", "-"], stdin=subprocess.PIPE)
lines.stdin.write(b"true\n")
lines.stdin.close()
until("the line", lambda: ("waiting", "queued") in [(it["state"], it["stays"]) for it in processes().values()])
assert processes()[job]["state"] == "home"
lines.terminate()
lines.wait()
for started in pid, job, verbose.pid:
    os.kill(started, 9)

stop_mosd(1)
until("mosd's absence", lambda: metrics()["mos_up"] == 0)
assert not any(series.startswith("mos_node") for series in metrics())
until("the error", lambda: api("cluster")["mosd"]["error"])
assert len(api("cluster")["nodes"]) == 3
run("mosd")
until("mosd's return", lambda: metrics()["mos_up"] == 1)
