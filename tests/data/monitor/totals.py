"""The view and the report have a total exactly where the pool knows one."""

import json
import re
import subprocess
import sys
from pathlib import Path

from client import get, printed_view, until

# A task returns once the file that it names exists. The job goes on after each line of input.
JOB = """
import concurrent.futures, multiprocessing, os, time
def task(name):
    while not os.path.exists(name):
        time.sleep(0.02)
def names(gate, now, later):
    return ["."] * now + [gate] * later
def stream():
    yield from names("c", 5, 3)
    task("end")
class Counted(list):
    def __len__(self):
        raise AssertionError("imap does not take the length")
multiprocessing.set_start_method("fork")
with multiprocessing.Pool(2) as pool:
    pool.map(task, names("a", 0, 8) + names("a2", 0, 392), 2)
    input()
    list(pool.imap_unordered(task, names("b", 6, 9), chunksize=3))
    input()
    list(pool.imap(task, stream()))
    input()
    list(pool.imap(task, Counted("..")))
    pool.apply_async(task, [lambda: "cannot be pickled"]).wait()
    input()
    results = [pool.apply_async(task, [it]) for it in ["d1", "d2", "d", "d", "d"]]
    open("d0", "w").close()
    input()
    pool.map_async(task, ["never"] * 9, 1)
    input()
with concurrent.futures.ProcessPoolExecutor(2) as pool:
    input()
    results = pool.map(task, ["e1", "e2", "e", "e", "e"])
    open("e0", "w").close()
    list(results)
    input()
    futures = [pool.submit(task, it) for it in ["f1", "f2"] + ["f"] * 98]
    assert all(it.cancel() for it in futures[8:])
    open("f0", "w").close()
"""


def view():
    jobs = json.loads(get("/api/jobs"))
    return next((it for it in jobs if it["pid"] == job.pid), {})


def expect(tasks, total):
    def is_shown():
        it = view()
        return it and (it["tasks"], it["total_tasks"]) == (tasks, total)

    until(f"{tasks} of {total} tasks", is_shown)


def finish(gate, tasks):
    Path(gate).touch()
    expect(tasks, None)
    job.stdin.write(b"\n")


def release_singles(gate, tasks, count=5):
    """Their total counts once a result has followed the report of their submission."""
    until("the submission", Path(gate + "0").exists)
    Path(gate + "1").touch()
    until("a result", lambda: view()["tasks"] == tasks + 1)
    Path(gate + "2").touch()
    expect(tasks + 2, tasks + count)


def report():
    text = Path("out.json").read_text()
    return json.loads(text) if text.endswith("\n") else {}


command = [
    "mosrun",
    "--workers",
    "--report",
    "out.json",
    sys.executable,
    "-u",
    "./job.py",
    "secret",
]
Path("job.py").write_text(JOB)
with subprocess.Popen(command, stdin=subprocess.PIPE, bufsize=0) as job:
    try:
        expect(None, 200)
        assert view()["seconds_left"] is None, view()
        until("a total in the report", lambda: report().get("total_tasks") == 200)
        text = printed_view(job.pid)
        assert re.search(r"busy, 0 of 200 tasks finished, 0.0/s\n", text), text
        assert f"Job {job.pid} (job.py): " in text and "secret" not in text, text
        Path("a").touch()
        until("the time left", lambda: view()["seconds_left"])
        expect(4, 200)
        finish("a2", 200)
        expect(202, 205)
        finish("b", 205)
        expect(210, None)
        Path("end").touch()
        expect(210, 213)
        finish("c", 213)
        finish("c", 215)
        release_singles("d", 215)
        finish("d", 220)
        expect(220, 229)
        job.stdin.write(b"\n")
        finish("d", 220)
        release_singles("e", 220)
        finish("e", 225)
        release_singles("f", 225, 8)
        Path("f").touch()
    except BaseException:
        job.kill()
        raise
assert job.returncode == 0
last = report()
assert (last["finished_tasks"], last["total_tasks"]) == (233, None), last
