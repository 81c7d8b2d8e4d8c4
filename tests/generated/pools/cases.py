"""The dimensions of the programs, and the combinations that are excluded.

Any change here changes the programs of a seed; see docs/testing.md.
"""

from types import SimpleNamespace

from program import LOSSES
from space import Space

DIMENSIONS = {
    # The pool. The last two libraries are ThreadPoolExecutor and ThreadPool.
    "library": {
        "pool": 54,
        "executor": 28,
        "loky": 6,
        "joblib": 7,
        "threads": 5,
        "threadpool": 4,
    },
    "method": {"fork": 82, "spawn": 9, "forkserver": 9},
    # No worker reaches the last limit.
    "maxtasks": {"none": 54, "1": 8, "3": 16, "1000": 22},
    # "all" passes the number of CPUs.
    "size": {"2": 35, "default": 50, "all": 10, "1": 5},
    "cpus": {"3": 70, "4": 25, "6": 5},
    # What creates the pool: the main thread, another thread, or an outer pool's worker.
    "caller": {"main": 80, "thread": 6, "worker": 14},
    "call": {"map": 30, "imap": 25, "submit": 25, "callback": 20},
    # Other pools run before the first one, between its two calls, or after both. Each of
    # their workers reports what it has inherited. "reusable" is loky's shared executor, and
    # "itself" is the first pool, enlarged.
    "others": {"none": 55, "before": 10, "between": 17, "after": 18},
    "other": {
        "same": 56,
        "pool": 10,
        "executor": 10,
        "threads": 10,
        "reusable": 13,
        "itself": 7,
    },
    # Two run in turn, or at once, or the second after the first one's workers have timed out.
    "series": {"one": 55, "two": 15, "sweep": 30, "idle": 50},
    # Their size. "copied" is read from the first pool.
    "resize": {"same": 20, "larger": 35, "smaller": 10, "default": 15, "copied": 20},
    # The cluster. Workers are moved by the program, or placed by mos, either as usual or
    # with too little memory at home.
    "failure": {
        "none": 44,
        "drain": 8,
        "kill": 47,
        "outage": 0.4,
        "cut": 0.2,
        "pause": 0.4,
        # CI selects these with --only.
        "restart": 0.001,
    },
    # In a task of the first pool or of another. Or in the parent: amid the results of the
    # first call, between the calls, or after them.
    "moment": {
        "first": 20,
        "middle": 28,
        "last": 14,
        "other": 20,
        "result": 14,
        "idle": 14,
        "end": 10,
    },
    "point": {"before": 50, "after": 50},
    "option": {"none": 56, "retry-tasks": 34, "no-survive": 10},
    "place": {"program": 50, "servers": 35, "mos": 15},
    # The end, and what goes wrong in a task before it.
    "end": {
        "close": 52,
        "terminate": 14,
        "exception": 8,
        "interrupt": 8,
        "pending": 8,
        "never": 10,
    },
    "fault": {"none": 73, "raise": 10, "crash": 9, "timeout": 8},
    # The parent.
    "output": {"plain": 36, "progress": 18, "redirect": 18, "logger": 18, "proxy": 10},
    "stdout": {"pipe": 70, "file": 30},
    "logging": {"none": 68, "stderr": 8, "file": 10, "memory": 7, "queue": 7},
    "held": {"none": 40, "pipe": 30, "flock": 10, "file": 10, "late": 10},
    # Before the first call, and before each other pool. "removed" leaves a directory, and removes it.
    "change": {
        "none": 36,
        "global": 24,
        "environment": 14,
        "directory": 20,
        "removed": 6,
    },
    "thread": {"none": 80, "idle": 10, "busy": 10},
    "handler": {"none": 70, "SIGCHLD": 10, "SIGTERM": 10, "SIGPIPE": 10},
    "children": {
        "none": 66,
        "proc": 7,
        "active": 7,
        "wait": 6,
        "signal": 5,
        "times": 9,
    },
    # Files beside the script are named like standard modules.
    "modules": {"none": 90, "standard": 10},
    "initializer": {"none": 42, "state": 12, "print": 8, "append": 8, "close": 70},
    # A dictionary, which may change with the steps, or an object that counts its pickles.
    "initargs": {"none": 72, "value": 6, "mutable": 14, "counted": 8},
    # The tasks. 300 are a burst of very short ones.
    "tasks": {"2": 16, "6": 38, "12": 26, "300": 20},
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
        # To a file of the task's own, by replacing sys.stdout or the target of a proxy.
        "redirect": 5,
        "retarget": 7,
    },
    # The last two cannot be reproduced. A worker remembers its last one.
    "draw": {
        "none": 32,
        "random": 8,
        "name": 20,
        "identity": 20,
        "bytes": 10,
        "clock": 10,
    },
    # What a worker keeps: a count, a file that the parent then overwrites, or 8 MB that each
    # task rewrites.
    "state": {"none": 54, "count": 22, "input": 12, "memory": 12},
    "values": {"small": 74, "large": 13, "array": 5, "shared": 8},
    # As many tasks as workers wait for each other, before or after the other tasks.
    # Threads may do so at a barrier with a timeout, also beside a busy child.
    "meet": {"no": 62, "first": 12, "last": 26, "timed": 30, "busy": 30},
    # What a task runs.
    "inner": {
        "none": 65,
        "asyncio": 7,
        "pool": 7,
        "executor": 7,
        "threads": 4,
        "command": 10,
    },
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
    c.has_limit = c.maxtasks != "none"
    c.renews = c.maxtasks in ("1", "3")
    c.starts_on_demand = c.library == "executor" and not c.forks
    # Natively, workers start at moments that depend on scheduling.
    c.starts_late = c.renews or c.starts_on_demand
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
    c.is_burst = c.tasks == "300"
    c.meets = c.meet in ("first", "last")
    c.gates_tasks = c.moment in ("first", "middle", "last")
    add_sequence_traits(c)
    return c


def add_sequence_traits(c):
    c.other_library = c.library if c.other in ("same", "itself") else c.other
    # An error in the first pool of a sweep leaves the second one running.
    c.leaves_others = (
        c.series == "sweep"
        and c.others in ("between", "after")
        and c.other != "itself"
        and c.other_library in ("pool", "executor")
        and c.held in ("pipe", "flock")
        and not c.releases_early
    )
    # Threads move their process to a server, where it can be lost while it has a pool of processes.
    c.may_orphan_workers = (
        c.is_threaded
        and c.other_library not in ("threads", "threadpool")
        and c.failure in LOSSES
    )
    c.uses_loky = c.is_loky or c.other == "reusable"
    c.may_replace = c.uses_loky or c.option == "retry-tasks"
    c.changes_directory = c.change in ("directory", "removed")
    c.has_changes = c.change != "none" or c.initargs == "mutable"
    # A change that reaches a new worker even if it is not forked.
    c.changes_start = c.change not in ("none", "global") or c.initargs == "mutable"
    # Each worker gets a task before the first change, so that none starts later.
    c.warms_up = (
        (c.starts_on_demand and c.changes_start)
        or (c.change == "removed" and not c.forks)
        or c.initargs == "counted"
        or c.state == "input"
    )
    # After the calls, each worker reports its state, also a replacement that got no task.
    has_all_workers = c.warms_up or not (c.starts_late or c.library == "threads")
    c.checks_workers = c.has_changes and has_all_workers
    c.has_surveys = c.warms_up or c.checks_workers or c.others != "none"
    c.has_overlap = c.others in ("between", "after")


def meaningless(c):
    """Yields why the libraries have no such program."""
    if not c.has_context and (c.method != "fork" or c.has_limit):
        yield "only Pool and ProcessPoolExecutor take a context and a limit of tasks"
    if c.library == "executor" and c.has_limit and c.forks:
        yield "ProcessPoolExecutor refuses max_tasks_per_child with fork"
    if c.library == "joblib":
        if c.call != "map" or c.initializer != "none" or c.initargs != "none":
            yield "joblib has one kind of call, and no initializer"
        if c.end in ("terminate", "pending", "never") or c.size == "1":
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
    if c.failure == "restart" and c.children == "times":
        yield "CPU times begin at zero after a restart"
    if c.failure == "restart" and c.change == "removed":
        yield "a process in a removed directory cannot be saved"
    if not c.gates_tasks and c.point != "before":
        yield "only a task of the first pool has points"
    if c.meet in ("timed", "busy") and not c.is_threaded:
        yield "only threads can share a threading.Barrier"
    if c.is_threaded and c.initargs == "counted":
        yield "the arguments of a thread are not pickled"
    if c.write == "retarget" and (c.is_loky or c.output == "redirect"):
        yield "the workers' sys.stdout is not the proxy"
    if c.children == "times" and (
        c.end != "close"
        or c.kills_workers
        or c.method == "forkserver"
        or c.library == "joblib"
    ):
        yield "only the time of a child that has been waited for is counted"
    if c.is_burst and (
        c.renews
        or c.write in ("create", "command", "redirect", "retarget")
        or c.values != "small"
        or c.state == "memory"
        or c.children == "times"
        or c.inner != "none"
    ):
        yield "the tasks of a burst are very short"


def meaningless_sequences(c):
    if c.others == "none":
        if (c.other, c.series, c.resize) != (
            "same",
            "one",
            "same",
        ) or c.moment == "other":
            yield "there is no other pool"
    elif c.others == "before" and c.resize == "copied":
        yield "the first pool does not exist yet"
    if c.series == "idle" and c.other != "reusable":
        yield "only the workers of the reusable executor have a short timeout"
    if c.series == "sweep" and c.other_library in ("joblib", "reusable"):
        yield "a process has only one reusable executor"
    if c.other == "reusable" and c.library == "joblib":
        yield "joblib cannot share its reusable executor"
    if c.other == "reusable" and c.caller == "worker" and c.method != "fork":
        yield "loky's workers cannot import the main module of a spawned process"
    if c.other == "itself":
        if c.others != "after" or c.series == "sweep" or c.resize != "same":
            yield "the first pool grows by one worker at a time, after its calls"
        if not (c.is_pool or c.library == "loky") or c.renews:
            yield "this pool cannot be enlarged"


def undefined(c):
    """Yields why a native run would hang, or depend on scheduling."""
    if c.kills_workers and c.is_buffered:
        yield "a worker may be killed before or after it flushes its output"
    if c.kills_workers and c.has_queue:
        yield "a worker may be killed while it holds the lock of the queue"
    if c.renews and (c.changes_start or c.warms_up):
        yield "a worker may start before or after the change, and without the earlier state"
    if c.renews and c.forks and (c.change == "global" or c.held == "late"):
        yield "a worker may be forked before or after the change"
    if (
        c.forks
        and c.renews
        and (c.output == "progress" or c.end in ("pending", "never"))
    ):
        yield "a worker that is forked while the parent prints repeats its buffer"
    if c.renews and c.children not in ("none", "wait", "times"):
        yield "the children come and go"
    has_tracker = not c.forks or c.uses_loky or c.values == "shared"
    if c.children == "wait" and (has_tracker or c.end != "close"):
        yield "os.wait() would wait for a resource tracker, or for workers"
    if c.library == "executor" and c.renews:
        if c.maxtasks != "1":
            yield "ProcessPoolExecutor hangs with a max_tasks_per_child above 1"
        if c.end not in ("close", "exception") or c.fault == "crash":
            yield "ProcessPoolExecutor may start a worker while it breaks or exits"
    is_left_open = c.end in ("pending", "never")
    if is_left_open and c.held in ("pipe", "flock") and not c.releases_early:
        yield "the parent would wait for workers that still hold its pipe or lock"
    if c.end == "interrupt" and c.renews:
        yield "a worker may start just in time to be interrupted"
    if c.meet == "last" and (c.library == "threads" or c.starts_on_demand):
        yield "an executor that starts workers on demand overestimates the idle ones"
    if c.fault == "crash" and c.end != "close":
        yield "a crash ends the pool"
    if c.handler == "SIGPIPE" and c.kills_workers and c.library != "pool":
        yield "an executor that breaks may write to a pipe that it has closed"
    if c.handler == "SIGTERM" and c.forks and c.kills_workers:
        yield "a worker that inherits a handler can miss the signal as it blocks"
    if c.is_threaded and c.inner in ("pool", "executor"):
        yield "a fork may inherit a lock that another thread holds"
    if c.changes_directory and (
        c.is_threaded or (c.other == "threads" and c.moment == "other")
    ):
        yield "the gate changes the directory of all threads"
    if c.is_threaded and (c.write in ("print", "flush") or c.initializer == "print"):
        yield "print() is not safe in threads"
    if c.is_threaded and c.write in ("redirect", "retarget"):
        yield "all threads have the same sys.stdout"
    if c.library == "threads" and c.state == "input":
        yield "a thread may start after the input has been overwritten"
    is_replaced = c.is_loky or c.option == "retry-tasks"
    if is_replaced and c.state == "input" and c.failure == "pause":
        yield "the program must finish, but a replacement lacks what an earlier task has read"
    if c.end == "never" and c.has_queue:
        yield "the listener may stop before the workers have sent their records"
    if c.end == "never" and c.caller == "worker" and not c.is_pool:
        yield "a worker that exits waits for the workers of its open executor"
    if c.library == "joblib" and c.caller == "worker":
        yield "a worker that exits waits until joblib's idle workers time out"


def undefined_sequences(c):
    other_forks = c.other_library in ("pool", "executor") and c.method == "fork"
    if c.has_overlap and c.renews and c.forks and c.other != "threads":
        yield "a worker that is forked while another pool starts may inherit its pipes"
    if c.has_overlap and c.has_queue and other_forks:
        yield "a worker that is forked while the listener prints repeats its buffer"
    if c.series == "sweep" and c.has_changes:
        if c.other_library in ("threads", "threadpool"):
            yield "a thread may look before or after the next change"
        if c.change == "global" and c.other_library == "loky":
            yield "loky may pickle a task's globals before or after the next change"
        if c.change == "removed" and not other_forks:
            yield "a worker may start before or after its directory is removed"
    resizes_first = c.other_library == "joblib" and c.resize != "same"
    shows_worker = c.changes_start or c.state == "input" or c.children == "active"
    if resizes_first and c.others != "after" and shows_worker:
        yield "joblib has workers of several ages, and any of them may get a task or exit"
    loses_workers = c.resize == "smaller" or c.series == "idle"
    if c.other == "reusable" and c.initargs == "counted" and loses_workers:
        yield "any of the reusable executor's workers may exit"


def conflicts(values):
    c = with_traits(values)
    yield from meaningless(c)
    yield from meaningless_sequences(c)
    yield from undefined(c)
    yield from undefined_sequences(c)


SPACE = Space(DIMENSIONS, conflicts)
