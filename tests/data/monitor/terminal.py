"""Runs jobs on pseudoterminals."""

import json
import os
import pty
import re
import select
import subprocess
import sys
import termios
import time
from fcntl import ioctl
from pathlib import Path
from struct import pack

FIRST = r"mosrun: \d+ CPUs: \d+ on .* \(home\), \d+ on .*\r\n"
ADVICE = r"mosrun: most CPUs were idle for \d+ s: the job mostly waited.*\r\n"
LAST = r"mosrun: [\d.]+ s, [\d.]+ of \d+ CPUs busy, "
LOG_FILTER = "mos::home::warden::summary::terminal=debug"


class Job:
    def __init__(self, *words, term="dumb"):
        self.master, slave = pty.openpty()
        ioctl(slave, termios.TIOCSWINSZ, pack("4H", 24, 100, 0, 0))
        command, environment = ["mosrun", *words], {**os.environ, "TERM": term}
        environment.update(MOS_LOG=LOG_FILTER, MOS_LOG_FILE=os.path.abspath("log"))
        self.process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=slave, stderr=slave, env=environment
        )
        os.close(slave)
        self.text = ""

    def read(self, timeout=120):
        """Returns False once all have closed the terminal."""
        if not select.select([self.master], [], [], timeout)[0]:
            assert timeout == 0, self.text
            return False
        try:
            self.text += os.read(self.master, 4096).decode()
        except OSError:
            return False
        return True

    def wait_for_advice(self):
        """Returns once mos has advice for this job, which it may hold back."""
        deadline = time.monotonic() + 120
        while f"job {self.process.pid} has left" not in Path("log").read_text():
            assert time.monotonic() < deadline, self.text
            time.sleep(0.1)

    def expect_end(self, pattern):
        self.process.stdin.close()
        while self.read():
            pass
        assert self.process.wait() == 0 and re.fullmatch(pattern, self.text), repr(
            self.text
        )


def lines():
    remote = "mosrun -L -2 awk 'BEGIN { while (n < 300000) n++ }'"
    Job("--workers", "sh", "-c", remote).expect_end(
        FIRST + LAST + r"\d+% of the work on 1 server\r\n"
    )
    untraced = "grep TracerPid /proc/$$/status"
    Job("--workers", "sh", "-c", untraced).expect_end(
        FIRST + r"TracerPid:\t0\r\n\r\n" + LAST + r"all at home\r\n"
    )
    # The unfinished line stays as it is, below the new one.
    Job("--workers", "printf", "50%%", term="xterm").expect_end(
        FIRST
        + r"50%\x1bD\x1b\[1A\x1b7\x1b\[1L\r"
        + LAST
        + r"all at home\r+\n\x1b8\x1b\[1B"
    )
    Job("--workers", "--quiet", "true").expect_end("")
    Job("true").expect_end("")
    Job("--workers", "--summary=json", "true").expect_end(r"\{.*\}\r\n")
    piped = subprocess.run(
        ["mosrun", "--workers", "true"], capture_output=True, check=True
    )
    assert piped.stdout + piped.stderr == b"", piped


def advice():
    loud = Job("--workers", "sh", "-c", "printf 50%%; exec cat")
    while "50%" not in loud.text:
        assert loud.read()
    silent = Job("--workers", "cat")
    while not re.search(ADVICE, silent.text):
        assert silent.read()
    loud.wait_for_advice()
    while loud.read(0):
        pass
    assert loud.text.endswith("50%"), repr(loud.text)
    loud.expect_end(FIRST + "50%\r\n" + ADVICE + LAST + r"all at home\r\n")
    silent.expect_end(FIRST + ADVICE + LAST + r"all at home\r\n")


def whole_job():
    """One process computes until it has caused advice, and then many do."""
    code = """
import os, select, sys, time
print("preparing", flush=True)
while not select.select([0], [], [], 0)[0]:
    sum(range(100_000))
for _ in range(os.cpu_count()):
    if not os.fork():
        end = time.monotonic() + 8
        while time.monotonic() < end:
            pass
        os._exit(0)
for _ in range(os.cpu_count()):
    os.wait()
"""
    loud = Job("--workers", "--report", "out.json", sys.executable, "-c", code)
    while "preparing" not in loud.text:
        assert loud.read()
    loud.wait_for_advice()
    loud.expect_end("(?s).*" + LAST + ".*")
    with open("out.json") as report:
        obstacle = json.load(report)["summary"]["obstacle"]
    is_known = obstacle and obstacle["kind"] != "unknown"
    wanted = ["{cause}; {remedy}".format(**obstacle)] if is_known else []
    assert re.findall(r"idle for \d+ s: (.*)\r", loud.text) == wanted, loud.text


globals()[sys.argv[1]]()
