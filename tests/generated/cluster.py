"""A playground that runs one program at a time, natively or under mos."""

import json
import os
import shutil
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from program import Outcome

AGENT = Path(__file__).with_name("agent.py")
# The shortest that mos accepts.
NETWORK_SECONDS = 9
SMALL_HOME_MEGABYTES = "500,8000,8000"


class ClusterError(Exception):
    pass


class Cluster:
    """Home has one of the machine's CPUs, so that every job has more workers than home CPUs."""

    def __init__(self, mos, top, number):
        self.mos, self.top = mos, top
        self.directory = top / f"cluster-{number}"
        self.directory.mkdir()
        self.cpus = sorted(os.sched_getaffinity(0))
        self.home_cpu = self.cpus[number % len(self.cpus)]
        self.playground = self.settings = None

    def start(self, has_small_home, has_pause):
        # Nothing else of the user's, such as PYTHONUNBUFFERED, may affect the programs.
        environment = {
            "PATH": "/usr/bin:/bin",
            "LANG": "C.UTF-8",
            "HOME": str(self.top),
            "TMPDIR": str(self.directory),
            "MOS_PLACEMENT_TIMEOUT": "10",
        }
        for name in "MOS_DISABLE", "MOS_LOG", "MOS_LOG_FILE":
            if name in os.environ:
                environment[name] = os.environ[name]
        if has_pause:
            environment["MOS_NETWORK_TIMEOUT"] = str(NETWORK_SECONDS)
        servers = ",".join(map(str, {self.home_cpu, self.cpus[0], self.cpus[-1]}))
        command = [self.mos, "playground", "--dir", self.directory / "nodes"]
        command += ["--cpus", f"{self.home_cpu}/{servers}/{servers}"]
        if has_small_home:
            command += ["--memory", SMALL_HOME_MEGABYTES]
        self.playground = subprocess.Popen(
            [*command, "--", sys.executable, "-BS", AGENT],
            cwd=self.top,
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        if not self.playground.stdout.readline():
            raise ClusterError("the playground has not started")

    def stop(self):
        playground, self.playground = self.playground, None
        if playground:
            with suppress(BrokenPipeError):
                playground.stdin.close()
            playground.wait()
            playground.stdout.close()

    def interrupt(self):
        """Makes run() fail in another thread."""
        if playground := self.playground:
            playground.terminate()

    def ask(self, request):
        with suppress(BrokenPipeError):
            print(json.dumps(request), file=self.playground.stdin, flush=True)
        reply = self.playground.stdout.readline()
        if not reply:
            raise ClusterError("the playground has ended")
        return json.loads(reply)

    def request(self, program, is_native, timeout, directory):
        output_file = directory / "stdout"
        request = {
            "directory": str(directory / "work"),
            "output_file": program.has_output_file and str(output_file),
            "timeout": timeout,
            "failure": program.failure,
        }
        if is_native:
            environment, gate = program.native_environment, None
            request.update(command=program.command, cpus=self.cpus)
        else:
            gate = str(directory / "gate")
            environment = {"GATE": gate}
            command = ["mosrun", *program.options, *program.command]
            request.update(command=command, cpus=None)
        environment = {
            name: value.replace("{directory}", request["directory"])
            for name, value in {**program.environment, **environment}.items()
        }
        return {**request, "environment": environment, "gate": gate}

    def prepare(self, program):
        settings = program.has_small_home, program.failure == "pause"
        if settings != self.settings:
            self.stop()
        if not self.playground:
            self.start(*settings)
            self.settings = settings

    def run(self, program, is_native, timeout):
        """Returns an Outcome. Raises ClusterError."""
        self.prepare(program)
        directory = self.directory / "run"
        work = directory / "work"
        work.mkdir(parents=True)
        for name, text in program.files.items():
            (work / name).parent.mkdir(exist_ok=True)
            (work / name).write_text(text)
        reply = self.ask(self.request(program, is_native, timeout, directory))
        texts = {name: reply.pop(name) for name in ("stdout", "stderr")}
        if program.has_output_file:
            texts["stdout"] = (directory / "stdout").read_text(errors="replace")
        for path in work.rglob("*"):
            name = str(path.relative_to(work))
            if path.is_file() and name not in program.files and path.suffix != ".pyc":
                texts[f"file {name}"] = path.read_text(errors="replace")
        if reply["has_loss"] or reply["status"] is None:
            self.stop()
        shutil.rmtree(directory)
        outputs = {name: text.splitlines() for name, text in texts.items()}
        return Outcome(outputs=outputs, **reply)
