"""Watches a job with mosmon --jobs and through the dashboard; with an argument, also in Chromium."""

import json
import re
import subprocess
import sys

from browser import Browser
from client import get, until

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


command = ["mosrun", "--workers", "--no-survive", sys.executable, "-c", JOB]
with subprocess.Popen(command, stdin=subprocess.PIPE) as job:
    until("a complete view", is_complete)
    assert view()["tasks"] == 312, view()
    text = subprocess.check_output(["mosmon", "--jobs"], text=True)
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
            browser.screenshot("jobs")
until("the end of the view", lambda: not view()["hosts"])
