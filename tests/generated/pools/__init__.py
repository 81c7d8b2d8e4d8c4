"""The family of Python programs with pools."""

import functools
import re
import signal
import subprocess
from pathlib import Path
from types import SimpleNamespace

import template
from program import Program

from .cases import SPACE, with_traits

__all__ = ["SPACE", "missing", "program"]

HERE = Path(__file__).resolve().parent
PARTS = "workers", "sequence", "parent"
TEMPLATE = "".join((HERE / f"{it}.py.in").read_text() for it in PARTS)
CLASSES = {
    "pool": "context.Pool",
    "executor": "concurrent.futures.ProcessPoolExecutor",
    "loky": "loky.ProcessPoolExecutor",
    "reusable": "loky.get_reusable_executor",
    "threads": "concurrent.futures.ThreadPoolExecutor",
    "threadpool": "ThreadPool",
}
# Files beside the script have these names. Each notes its import, and acts as the real module.
STANDARD_MODULES = "ast", "copy", "dataclasses", "dis", "inspect", "platform", "typing"
NEIGHBOUR = """import os as _os

open(f"{_os.path.dirname(_os.path.abspath(__file__))}/imported-{__name__}", "a").close()
with open(f"{_os.path.dirname(_os.__file__)}/{__name__}.py") as _file:
    exec(_file.read())
"""
REPLACEMENT_NOTICE = "repeating the task of process"
# The ends exclude a line that the death of the parent has cut.
RESULT = re.compile(r"result \d+: .* (True|False)|\d+ results: .*\]\)")


def constructor(c, library, size, initializer, has_limit):
    """The expression that creates a pool. size and initializer are expressions, or None."""
    if library == "joblib":
        needs_each_worker = c.meets or c.has_surveys
        return f"joblib.Parallel({size or -1}{', batch_size=1' * needs_each_worker})"
    arguments = [size] if size else []
    if library == "executor":
        arguments.append("mp_context=context")
    if library == "reusable":
        # As they do natively, workers outlive their parent until this timeout.
        timeout = 120 if c.may_orphan_workers else 3600
        arguments.append(f"timeout={0.5 if c.series == 'idle' else timeout}")
    if c.initargs != "none":
        arguments += [f"initializer={initializer or 'configure'}"]
        arguments += ["initargs=(SETTINGS,)"]
    elif initializer:
        arguments.append(f"initializer={initializer}")
    if has_limit:
        name = "maxtasksperchild" if c.is_pool else "max_tasks_per_child"
        arguments.append(f"{name}={c.maxtasks}")
    return f"{CLASSES[library]}({', '.join(arguments)})"


def other_size(c):
    """An expression for the size of the other pool with the given number."""
    if c.other == "itself" or c.resize == "larger":
        return "SIZE + number"
    if c.resize == "copied":
        attribute = "_processes" if c.is_pool else "_max_workers"
        is_joblib = c.library == "joblib"
        return (
            "joblib.effective_n_jobs(first.n_jobs)"
            if is_joblib
            else f"first.{attribute}"
        )
    # With one job, joblib uses no pool.
    least = 2 if c.other_library == "joblib" else 1
    default = "-1" if c.other_library == "joblib" else "None"
    sizes = {"same": "SIZE", "smaller": f"max(SIZE - number, {least})"}
    return sizes.get(c.resize, default)


def template_names(c):
    count = int(c.tasks)
    size = {"default": None, "all": "os.cpu_count()"}.get(c.size, c.size)
    initializer = "initialize" if c.initializer != "none" else None
    shares_limit = c.other == "same" and c.has_limit and not c.renews
    passes_held = c.held not in ("none", "late") and c.releases_early
    passes_context = c.has_context and c.others in ("between", "after")
    return {
        **vars(c),
        "constructor": constructor(c, c.library, size, initializer, c.has_limit),
        "other_constructor": constructor(
            c, c.other_library, "size", None, shares_limit
        ),
        "other_size": other_size(c),
        "workers": int(c.size if c.size.isdecimal() else c.cpus),
        # From this one on, remote tasks wait at the gate.
        "gated_task": {"middle": count // 2, "last": count - 1}.get(c.moment, 0),
        # mos leaves threads and short-lived workers at home.
        "moves_itself": c.place == "program" or c.renews or c.is_threaded,
        "use_arguments": ", held" * passes_held + ", context" * passes_context,
    }


def tidy(script):
    """Removes unused imports, and puts two empty lines around each definition."""
    for statement, name in re.findall(
        r"^((?:from .* )?import (\w+).*\n)", script, re.MULTILINE
    ):
        if not re.search(rf"(?<![\w.\"]){name}[.(]", script.replace(statement, "")):
            script = script.replace(statement, "")
    script = re.sub(r"\n{3,}", "\n\n", script)
    return re.sub(r"\n\n(?=def |class |if __name__)", "\n\n\n", script)


def normalizer(c):
    # Nested and large pools need not start the workers that get no task.
    counts_starts = c.has_fixed_workers and c.caller != "worker"

    def normalize(lines, has_loss):
        # Any other worker resumes as the same process, or the program fails.
        has_replacement = has_loss and c.may_replace
        ignored = []
        if c.uses_loky or has_loss:
            # The tracker warns about a lost process's semaphores, and that of loky also if
            # the program exits while a thread removes one.
            ignored.append("resource_tracker")
        if c.series == "idle":
            ignored.append("A worker stopped while some jobs were given")
        if has_loss:
            # Nobody asks for the pending tasks' results, and a lost attempt has used time.
            ignored += ["pending task", "^the time of the children"]
        if has_replacement:
            ignored.append("^children")
        if c.caller == "worker":
            # The manual says that these workers start on demand, from a helper process.
            ignored.append("^children(:| other)")
        if ignored:
            lines = [it for it in lines if not re.search("|".join(ignored), it)]
        if counts_starts and not has_replacement:
            return lines
        starts = [it for it in lines if it.startswith("started ")]
        others = [it for it in lines if it not in starts]
        return others + ["started a worker"] * bool(starts)

    return normalize


def expected_status(c):
    statuses = {"exception": 1, "interrupt": -signal.SIGINT, "pending": 3}
    return statuses.get(c.end, 0)


@functools.cache
def can_run(python, statement):
    command = [python, "-BEc", statement]
    return not subprocess.run(command, capture_output=True, check=False).returncode


def missing(case, options):
    """Returns what the case needs and this machine lacks, or None."""
    c = with_traits(SimpleNamespace(**case))
    if c.uses_loky and not can_run(options.python, "import joblib"):
        return "joblib"
    if c.values == "array" and not can_run(options.python, "import numpy"):
        return "numpy"
    is_recent = "import sys; assert sys.version_info >= (3, 11)"
    has_new_option = c.library == "executor" and c.has_limit
    if has_new_option and not can_run(options.python, is_recent):
        return "Python 3.11"
    return None


def program(case, options):
    c = with_traits(SimpleNamespace(**case))
    files = {"job.py": tidy(template.expand(TEMPLATE, template_names(c)))}
    # A copy, so that its bytecode is not written to the source tree.
    files["native/sitecustomize.py"] = (HERE / "native/sitecustomize.py").read_text()
    if c.uses_loky and c.values != "array":
        files["numpy.py"] = "raise ImportError  # joblib starts faster without it.\n"
    if c.modules == "standard":
        files.update({f"{it}.py": NEIGHBOUR for it in STANDARD_MODULES})

    def may_repeat(line):
        # An outer pool's task is the whole of work().
        is_from_task = "task " in line or (c.caller == "worker" and line != "header")
        return c.option == "retry-tasks" and is_from_task

    return Program(
        files=files,
        command=[options.python, "job.py"],
        options=[f"--workers={c.cpus}"] + [f"--{c.option}"] * (c.option != "none"),
        status=expected_status(c),
        failure=c.failure,
        # Otherwise joblib 1.2 imports setuptools, which triples the time of its start.
        environment={"SETUPTOOLS_USE_DISTUTILS": "stdlib"},
        native_environment={"PYTHONPATH": "{directory}/native", "NATIVE_CPUS": c.cpus},
        has_small_home=c.place == "servers",
        has_output_file=c.stdout == "file",
        normalize=normalizer(c),
        may_repeat=may_repeat,
        is_result=RESULT.fullmatch,
        forbidden_notices=[] if c.may_replace else [REPLACEMENT_NOTICE],
    )
