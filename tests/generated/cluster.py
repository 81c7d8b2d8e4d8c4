"""A playground that runs one program at a time, natively or under mos."""

import json
import os
import shutil
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import isolation
from program import SLOW_FAILURES, Outcome

AGENT = Path(__file__).with_name("agent.py")
# The shortest that mos accepts.
NETWORK_SECONDS = 9
SMALL_HOME_MEGABYTES = "500,8000,8000"


class ClusterError(Exception):
    pass


def playground_settings(program):
    """The arguments of Cluster.start. Programs with equal ones can share a playground."""
    is_slow = program.failure in SLOW_FAILURES
    return is_slow, program.needs_isolation, program.has_small_home


class Cluster:
    """Home has one of the machine's CPUs, so that every job has more workers than home CPUs."""

    def __init__(self, mos, top, number):
        self.mos, self.top = mos, top
        self.directory = top / f"cluster-{number}"
        self.tools, self.disk = top / "tools", self.directory / "disk"
        self.disk.mkdir(parents=True)
        self.cpus = sorted(os.sched_getaffinity(0))
        self.home_cpu = self.cpus[number % len(self.cpus)]
        self.playground = self.settings = None

    def start(self, has_slow_failure, is_isolated, has_small_home):
        # Nothing else of the user's, such as PYTHONUNBUFFERED, may affect the programs.
        environment = {
            "PATH": f"{self.tools}:/usr/bin:/bin",
            "LANG": "C.UTF-8",
            "HOME": str(self.top),
            "TMPDIR": str(self.directory),
            "MOS_PLACEMENT_TIMEOUT": "10",
        }
        for name in "MOS_DISABLE", "MOS_LOG", "MOS_LOG_FILE":
            if name in os.environ:
                environment[name] = os.environ[name]
        if has_slow_failure:
            environment["MOS_NETWORK_TIMEOUT"] = str(NETWORK_SECONDS)
        servers = ",".join(map(str, {self.home_cpu, self.cpus[0], self.cpus[-1]}))
        command = [self.mos, "playground", "--dir", self.directory / "nodes"]
        command += ["--cpus", f"{self.home_cpu}/{servers}/{servers}"]
        if has_small_home:
            command += ["--memory", SMALL_HOME_MEGABYTES]
        command += ["--", sys.executable, "-BS", AGENT]
        self.playground = subprocess.Popen(
            isolation.wrap(command, self.disk) if is_isolated else command,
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

    def ask_to_run(self, program, command, timeout, directory, **changes):
        """Runs a command natively, unless changes says otherwise."""
        request = {
            "command": command,
            "directory": str(directory / "work"),
            "output_file": None,
            "timeout": timeout,
            "failure": "none",
            "gate": None,
            "cpus": self.cpus,
            "environment": program.native_environment,
            **changes,
        }
        request["environment"] = {
            name: value.format(directory=request["directory"], tools=self.tools)
            for name, value in {**program.environment, **request["environment"]}.items()
        }
        return self.ask(request)

    def prepare(self, program):
        settings = playground_settings(program)
        if settings != self.settings:
            self.stop()
        if not self.playground:
            self.start(*settings)
            self.settings = settings

    def outcome(self, program, reply, work):
        texts = {name: reply.pop(name) for name in ("stdout", "stderr")}
        for path in work.rglob("[!.]*"):
            name = str(path.relative_to(work))
            is_ignored = path.suffix.startswith((".pyc", ".incomplete-"))
            if path.is_file() and name not in program.files and not is_ignored:
                texts[f"file {name}"] = path.read_text(errors="replace")
        outputs = {name: text.splitlines() for name, text in texts.items()}
        return Outcome(outputs=outputs, **reply)

    def run(self, program, is_native, timeout):
        """Returns an Outcome. Raises ClusterError."""
        self.prepare(program)
        scratch = self.directory / "run"
        scratch.mkdir()
        directory = self.disk if program.has_small_disk else scratch
        # The small filesystem is mounted only in the playground's namespace.
        work = Path(f"/proc/{self.playground.pid}/root{directory}/work")
        for name, text in program.files.items():
            (work / name).parent.mkdir(exist_ok=True)
            (work / name).write_text(text)

        def run(command, **changes):
            return self.ask_to_run(program, command, timeout, directory, **changes)

        if program.preparation and run(program.preparation)["status"] != 0:
            raise ClusterError(f"{program.preparation} has failed")
        command, changes = program.command, {}
        if not is_native:
            gate = str(scratch / "gate")
            name = ["-C", f"{gate}/saved"] * (program.failure == "restart")
            command = ["mosrun", *name, *program.options, *command]
            changes.update(failure=program.failure, cpus=None)
            changes.update(gate=gate, environment={"GATE": gate})
        if program.has_output_file:
            changes.update(output_file=str(scratch / "stdout"))
        reply = run([*program.launcher, *command], **changes)
        if program.has_output_file:
            reply["stdout"] = (scratch / "stdout").read_text(errors="replace")
        outcome = self.outcome(program, reply, work)
        if program.second_command and outcome.has_loss and outcome.status is not None:
            outcome.second = self.outcome(program, run(program.second_command), work)
        if program.has_small_disk:
            shutil.rmtree(work)
        if outcome.status is None or (
            outcome.has_loss and not (program.restarts_server and self.ask("restart"))
        ):
            self.stop()
        shutil.rmtree(scratch)
        return outcome
