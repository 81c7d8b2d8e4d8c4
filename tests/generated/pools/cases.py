"""The dimensions of the programs, and the combinations that are excluded.

Any change here changes the programs of a seed; see docs/testing.md.
"""

from types import SimpleNamespace

from space import Space

DIMENSIONS = {
    # The pool. The last two libraries are ThreadPoolExecutor and ThreadPool.
    "library": {
        "pool": 54,
        "executor": 28,
        "loky": 6,
        "joblib": 5,
        "threads": 4,
        "threadpool": 3,
    },
    "method": {"fork": 82, "spawn": 9, "forkserver": 9},
    "maxtasks": {"none": 62, "1": 12, "3": 26},
    # "all" passes the number of CPUs.
    "size": {"2": 35, "default": 50, "all": 10, "1": 5},
    "cpus": {"3": 70, "4": 25, "6": 5},
    # What creates the pool: the main thread, another thread, or an outer pool's worker.
    "caller": {"main": 80, "thread": 6, "worker": 14},
    "call": {"map": 30, "imap": 25, "submit": 25, "callback": 20},
    # The cluster. Workers are moved by the program, or placed by mos, either as usual or
    # with too little memory at home.
    "failure": {
        "none": 47,
        "drain": 8,
        "kill": 44,
        "outage": 0.4,
        "cut": 0.2,
        "pause": 0.4,
    },
    "moment": {"first": 25, "middle": 40, "last": 20, "idle": 15},
    "point": {"before": 50, "after": 50},
    "option": {"none": 48, "retry-tasks": 42, "no-survive": 10},
    "place": {"program": 50, "servers": 35, "mos": 15},
    # The end, and what goes wrong in a task before it.
    "end": {
        "close": 56,
        "terminate": 16,
        "exception": 9,
        "interrupt": 9,
        "pending": 10,
    },
    "fault": {"none": 73, "raise": 10, "crash": 9, "timeout": 8},
    # The parent.
    "output": {"plain": 40, "progress": 20, "redirect": 20, "logger": 20},
    "stdout": {"pipe": 70, "file": 30},
    "logging": {"none": 68, "stderr": 8, "file": 10, "memory": 7, "queue": 7},
    "held": {"none": 40, "pipe": 30, "flock": 10, "file": 10, "late": 10},
    "change": {"none": 61, "global": 15, "environment": 12, "directory": 12},
    "thread": {"none": 80, "idle": 10, "busy": 10},
    "handler": {"none": 70, "SIGCHLD": 10, "SIGTERM": 10, "SIGPIPE": 10},
    "children": {"none": 72, "proc": 8, "active": 8, "wait": 6, "signal": 6},
    "initializer": {"none": 42, "state": 12, "print": 8, "append": 8, "close": 70},
    # The tasks.
    "tasks": {"2": 20, "6": 45, "12": 35},
    "write": {
        "none": 46,
        "flush": 8,
        "print": 12,
        "stderr": 3,
        "log": 8,
        "append": 7,
        "keep": 6,
        "create": 4,
        "command": 6,
    },
    "draw": {"none": 35, "random": 10, "name": 28, "identity": 27},
    "state": {"none": 70, "count": 30},
    "values": {"small": 80, "large": 15, "array": 5},
    # As many tasks as workers wait for each other, before or after the other tasks.
    "meet": {"no": 62, "first": 12, "last": 26},
    "inner": {"none": 79, "pool": 8, "executor": 8, "threads": 4},
}


def with_traits(values):
    """Adds what follows from a case's values, for the constraints and the template."""
    c = SimpleNamespace(**vars(values))
    c.is_threaded = c.library in ("threads", "threadpool")
    c.is_loky = c.library in ("loky", "joblib")
    # Which of the interfaces it has, unless it is joblib.
    c.is_pool = c.library in ("pool", "threadpool")
    c.is_executor = c.library in ("executor", "loky", "threads")
    c.has_context = c.library in ("pool", "executor")
    c.forks = c.has_context and c.method == "fork"
    c.renews = c.maxtasks != "none"
    # Natively, workers start at moments that depend on scheduling.
    c.starts_late = c.renews or (c.library == "executor" and not c.forks)
    c.kills_workers = not c.is_threaded and (
        c.fault == "crash"
        or c.end == "terminate"
        or (c.library == "pool" and c.end != "close")
        or (c.library == "joblib" and c.fault != "none")
    )
    # Natively, all workers run the initializer, and no others are started.
    c.has_fixed_workers = not (c.starts_late or c.kills_workers or c.is_threaded)
    c.has_queue = c.logging == "queue"
    c.is_buffered = c.write in ("print", "keep") or (
        c.write == "log" and c.logging == "memory"
    )
    # The parent may wait for the reader of its pipe, or for its lock, while the pool runs.
    c.releases_early = c.held == "late" or (
        not c.forks or (c.initializer == "close" and not c.renews)
    )
    return c


def meaningless(c):
    """Yields why the libraries have no such program."""
    if not c.has_context and (c.method != "fork" or c.renews):
        yield "only Pool and ProcessPoolExecutor take a context and a limit of tasks"
    if c.library == "executor" and c.renews and c.forks:
        yield "ProcessPoolExecutor refuses max_tasks_per_child with fork"
    if c.library == "joblib":
        if c.call != "map" or c.initializer != "none":
            yield "joblib has one kind of call, and no initializer"
        if c.end in ("terminate", "pending") or c.size == "1":
            yield "joblib has no such end, and no pool of one worker"
    elif c.values == "array":
        yield "only joblib treats arrays specially"
    if c.is_threaded and (c.fault == "crash" or c.draw == "identity"):
        yield "a thread cannot crash alone, and has no identity"
    if c.is_threaded and c.children != "none":
        yield "a thread is not a child"
    if c.initializer == "close" and not (c.forks and c.held in ("pipe", "flock")):
        yield "the workers have inherited nothing to close"
    if c.library == "threads" and c.end == "terminate":
        yield "threads cannot be terminated"
    if c.library == "pool" and c.inner in ("pool", "executor"):
        yield "the workers of Pool are daemons, which may have no children"
    if c.caller != "main" and c.end in ("interrupt", "pending"):
        yield "only the main thread can end the program in this way"
    if c.has_queue and not (c.forks and c.caller == "main"):
        yield "the queue of log records must be inherited"
    if c.failure == "none" and (c.moment != "first" or c.point != "before"):
        yield "only a failure has a moment"
    if c.moment == "idle" and c.point != "before":
        yield "only a task has points"


def undefined(c):
    """Yields why a native run would hang, or depend on scheduling."""
    if c.kills_workers and c.is_buffered:
        yield "a worker may be killed before or after it flushes its output"
    if c.kills_workers and c.has_queue:
        yield "a worker may be killed while it holds the lock of the queue"
    if c.starts_late and c.change in ("environment", "directory"):
        yield "a worker may start before or after the change"
    if c.renews and c.forks and (c.change == "global" or c.held == "late"):
        yield "a worker may be forked before or after the change"
    if c.forks and c.renews and (c.output == "progress" or c.end == "pending"):
        yield "a worker that is forked while the parent prints repeats its buffer"
    if c.renews and c.children != "none" and c.children != "wait":
        yield "the children come and go"
    if c.children == "wait" and not (c.forks and c.end == "close"):
        yield "os.wait() would wait for a resource tracker, or for workers"
    if c.library == "executor" and c.renews:
        if c.maxtasks != "1":
            yield "ProcessPoolExecutor hangs with a max_tasks_per_child above 1"
        if c.end not in ("close", "exception") or c.fault == "crash":
            yield "ProcessPoolExecutor may start a worker while it breaks or exits"
    if c.end == "pending" and c.held in ("pipe", "flock") and not c.releases_early:
        yield "the parent would wait for workers that still hold its pipe or lock"
    if c.end == "interrupt" and c.renews:
        yield "a worker may start just in time to be interrupted"
    if c.meet == "last" and (
        c.library == "threads" or (c.library == "executor" and not c.forks)
    ):
        yield "an executor that starts workers on demand overestimates the idle ones"
    if c.fault == "crash" and c.end != "close":
        yield "a crash ends the pool"
    if c.handler == "SIGPIPE" and c.kills_workers and c.library != "pool":
        yield "an executor that breaks may write to a pipe that it has closed"
    if c.handler == "SIGTERM" and c.forks and c.kills_workers:
        yield "a worker that inherits a handler can miss the signal as it blocks"
    if c.is_threaded and c.inner in ("pool", "executor"):
        yield "a fork may inherit a lock that another thread holds"
    if c.is_threaded and c.change == "directory":
        yield "the gate changes the directory of all threads"
    if c.is_threaded and (c.write in ("print", "flush") or c.initializer == "print"):
        yield "print() is not safe in threads"
    if c.library == "joblib" and c.caller == "worker":
        yield "a worker that exits waits until joblib's idle workers time out"
    if c.caller == "worker" and c.children in ("proc", "active", "wait"):
        yield "the workers of a nested pool start on demand, as the manual says"


def conflicts(values):
    c = with_traits(values)
    yield from meaningless(c)
    yield from undefined(c)


SPACE = Space(DIMENSIONS, conflicts)
