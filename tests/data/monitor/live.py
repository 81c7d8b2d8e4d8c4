"""Watches a job with mosmon --jobs and through the dashboard; with an argument, also in Chromium."""

import json
import re
import subprocess
import sys

from browser import Browser
from client import get, printed_view, until

JOB = """
import concurrent.futures, multiprocessing, subprocess, sys
with multiprocessing.Pool(2) as pool:
    pool.map(abs, range(300), 1)
with concurrent.futures.ProcessPoolExecutor(2) as pool:
    list(pool.map(abs, range(12)))
loop = ["sh", "-c", "while :; do :; done"]
children = [
    subprocess.Popen(["mosrun", "-L", "-2", *loop]),
    subprocess.Popen(["mosrun", "-L", "-3", "--survive", "sleep", "1000"]),
    subprocess.Popen(["mosrun", "-L", "-h", "sleep", "1000"]),
]
sys.stdin.read()
for child in children:
    child.kill()
"""


def view():
    jobs = json.loads(get("/api/jobs"))
    return next((it for it in jobs if it["pid"] == job.pid), {"hosts": []})


def is_complete():
    it = view()
    if len(it["hosts"]) < 3 or len(it["processes"]) != 4:
        return False
    home, second, third = it["hosts"]
    fates = [process["survives"] for process in it["processes"]]
    is_busy = home["home"] and second["busy_cpus"] > 0.01 > third["busy_cpus"]
    is_busy &= third["workers"] > 0.9 and third["waiting_for_home"] < 0.1
    return is_busy and second["memory_bytes"] > 0 and fates == [False, None, None, True]


def has_timeline(lanes):
    """The loop computes on one server, and a process sleeps on the other."""
    if len(lanes) < 3 or not lanes[0]["workers"]:
        return False
    _, second, third = lanes
    is_busy = max(second["computing"]) > 0 and second["workers"][-1] > 0.9
    return is_busy and third["workers"][-1] > 0.9 > third["computing"][-1]


command = ["mosrun", "--workers", "--no-survive", sys.executable, "-c", JOB]
with subprocess.Popen(command, stdin=subprocess.PIPE) as job:
    until("a complete view", is_complete)
    assert view()["tasks"] == 312, view()
    until("a timeline", lambda: has_timeline(view()["lanes"]))
    text = printed_view(job.pid)
    for pattern in (
        rf"Job {job.pid} \(python.*CPUs busy, 312 tasks finished",
        r"\(home\) .* MB ",
        r"sh .* no +it takes no recovery points",
        r"sleep .* yes +it would resume",
        r"sleep .* at home +automatic migration is disabled",
    ):
        assert re.search(pattern, text), (pattern, text)
    if sys.argv[1:]:
        with Browser() as browser:
            browser.call("Page.navigate", url=sys.argv[1] + "#jobs")
            for words in "312", "(home)", "it takes no recovery points":
                browser.wait_for_text("#tables", words)
            browser.wait_for_text("main > :first-child", "312 tasks finished")
            browser.wait("$$('#running .lane .computing').length == 4")
            assert browser.evaluate("$('#running .idle[d]').getBBox().height") > 0
            browser.screenshot("jobs")
            browser.resize(360, 740)
            assert browser.evaluate("document.documentElement.scrollWidth") <= 360
            job.stdin.close()
            browser.wait("$('#running').hidden")
until("the end of the view", lambda: not view()["hosts"])
