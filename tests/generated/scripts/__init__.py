"""The family of shell scripts and builds."""

import functools
import os
import re
import shutil
import subprocess
from pathlib import Path
from types import SimpleNamespace

from program import Program

from . import builds, commands
from .cases import SPACE, UNCHECKED_FORMS, with_traits

__all__ = ["SPACE", "build_tools", "missing", "program"]

MODES = {
    "plain": [],
    "workers": ["--workers=3"],
    "no-survive": ["--workers=3", "--no-survive"],
    "b": ["-b"],
    "L": ["-L"],
    "survive": ["--survive"],
    "both": ["--workers=3", "--survive"],
}
# In the units of ulimit, which differ between the shells. The limit is within a write.
QUOTA_BLOCKS = 301
# What shells and wrappers say about a killed child. ninja copies it to standard output.
COMPLAINT = re.compile(
    r"Killed|^Terminated$|(terminated|killed) by signal|Broken pipe|^mosrun: Lost communication|^$"
    r"|(^|line \d+:) +\d+ Done "
    r"|^(gcc|collect2): fatal error|^compilation terminated|^tool: write: Input/output"
)


def build_tools(directory):
    source = Path(__file__).with_name("tool.c")
    library = ["-DPRELOAD", "-shared", "-fPIC", "-o", directory / "pass.so"]
    for options in ["-o", directory / "tool"], library:
        subprocess.run(["gcc", source, *options, "-ldl", "-lutil"], check=True)


def missing(case, options):
    """Returns what the case needs and this machine lacks, or None."""
    c = with_traits(SimpleNamespace(**case))
    names = [c.shell] + [c.driver] * c.is_build
    names += [it for it in c.wrappers if it in ("time", "parallel")]
    return next((it for it in names if not shutil.which(it, path=os.defpath)), None)


def script(c):
    head = ["set -e"] + ["set -o pipefail"] * (c.pipefail == "yes")
    head += [f"ulimit -f {QUOTA_BLOCKS}"] * (c.failure == "quota")
    return {"job.sh": [*head, *commands.statements(c), "echo finished"]}


def must_finish(c, lost):
    """Whether the script retries what has been lost."""
    is_retried = c.retry != "none" or c.caller == "twice"
    if c.caller == "twice":
        is_checked = True
    # mos kills a shell whose own pipe is cut, also if the retry is among the writers.
    elif c.context in ("piped", "captured"):
        is_checked = (
            c.retry != "apart" and c.form in ("file", "append") and not c.is_gcc
        )
    else:
        is_checked = c.retry == "apart" or c.form not in UNCHECKED_FORMS
    name = commands.COMPILATIONS[c.command][1] if c.is_gcc else "tool"
    # The orphans of a lost wrapper would compete with the next attempt.
    is_command = c.remote == "command" and lost in (
        [],
        [name],
        [name] * (1 + c.has_two_tools),
    )
    return is_retried and is_checked and is_command and c.sibling == "home"


def required_files(c, lost):
    """make -k goes on with the other target, unless it would use incomplete output."""
    ignores_errors = c.prefix == "-" or c.special == "IGNORE" or c.form == "function"
    keeps_going = c.driver == "make" and c.errors == "-k" and not ignores_errors
    is_spared = c.sibling == "home" and not {"make", "cp", "tee"} & set(lost)
    # If its parent is lost with it, the job can end before make's loss is reported.
    return ["other"] * (keeps_going and is_spared and c.remote != "job")


def normalize(lines, has_loss):
    return [it for it in lines if not (has_loss and COMPLAINT.search(it))]


def environment(c):
    variables = {"NINJA_STATUS": ""}
    if c.is_gcc:
        variables["LD_PRELOAD"] = "{tools}/pass.so"
        variables["PASS"] = commands.COMPILATIONS[c.command][1]
        variables["MOMENT"] = "first" if c.command == "cc1-pipe" else "middle"
    return variables


def program(case, options):
    c = with_traits(SimpleNamespace(**case))
    files = builds.files(c) if c.is_build else script(c)
    files = {name: "\n".join(lines) + "\n" for name, lines in files.items()}
    command = builds.command(c) if c.is_build else [c.shell, "job.sh"]
    mode = MODES[c.mode]
    if c.remote == "job":
        mode = [it for it in mode if it != "-b"] + ["-2"]
    return Program(
        files={**files, **commands.FILES},
        command=command,
        options=mode,
        status=None if c.has_limit else 0,
        failure="none" if c.has_limit else c.failure,
        environment=environment(c),
        has_small_home=c.home == "small",
        has_small_disk=c.failure == "full",
        restarts_server=True,
        has_output_file=c.stdout == "file",
        launcher=["tool", "terminal"] * (c.stdout == "terminal"),
        preparation=builds.preparation(c),
        second_command=[c.driver] if c.is_build else None,
        must_finish=functools.partial(must_finish, c),
        required_files=functools.partial(required_files, c),
        normalize=normalize,
    )
