"""The family of Python programs with a pool."""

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
TEMPLATE = "".join((HERE / f"{it}.py.in").read_text() for it in ("workers", "parent"))
CLASSES = {
    "pool": "context.Pool",
    "executor": "concurrent.futures.ProcessPoolExecutor",
    "loky": "loky.ProcessPoolExecutor",
    "threads": "concurrent.futures.ThreadPoolExecutor",
    "threadpool": "ThreadPool",
}


def constructor(c):
    """The expression that creates the pool."""
    size = {"default": None, "all": "os.cpu_count()"}.get(c.size, c.size)
    if c.library == "joblib":
        return f"joblib.Parallel({size or -1}{', batch_size=1' * (c.meet != 'no')})"
    arguments = [size] if size else []
    if c.library == "executor":
        arguments.append("mp_context=context")
    if c.initializer != "none":
        arguments.append("initializer=initialize")
    if c.renews:
        name = "maxtasksperchild" if c.is_pool else "max_tasks_per_child"
        arguments.append(f"{name}={c.maxtasks}")
    return f"{CLASSES[c.library]}({', '.join(arguments)})"


def template_names(c):
    count = int(c.tasks)
    return {
        **vars(c),
        "constructor": constructor(c),
        "workers": int(c.size if c.size.isdecimal() else c.cpus),
        # From this one on, remote tasks wait at the gate.
        "gated_task": {"middle": count // 2, "last": count - 1}.get(c.moment, 0),
        # mos leaves threads and short-lived workers at home.
        "moves_itself": c.place == "program" or c.renews or c.is_threaded,
        "passes_held": c.held not in ("none", "late") and c.releases_early,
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
        if c.is_loky or has_loss:
            # The tracker warns about a lost process's semaphores, and that of loky also if
            # the program exits while a thread removes one.
            lines = [it for it in lines if "resource_tracker" not in it]
        if has_loss:
            # A loss changes the children, and nobody asks for the pending tasks' results.
            lines = [it for it in lines if not re.search("^children|pending task", it)]
        if counts_starts and not has_loss:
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
    if c.is_loky and not can_run(options.python, "import joblib"):
        return "joblib"
    if c.values == "array" and not can_run(options.python, "import numpy"):
        return "numpy"
    is_recent = "import sys; assert sys.version_info >= (3, 11)"
    if c.library == "executor" and c.renews and not can_run(options.python, is_recent):
        return "Python 3.11"
    return None


def program(case, options):
    c = with_traits(SimpleNamespace(**case))
    files = {"job.py": tidy(template.expand(TEMPLATE, template_names(c)))}
    # A copy, so that its bytecode is not written to the source tree.
    files["native/sitecustomize.py"] = (HERE / "native/sitecustomize.py").read_text()
    if c.is_loky and c.values != "array":
        files["numpy.py"] = "raise ImportError  # joblib starts faster without it.\n"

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
    )
