"""Chooses the workers whose tasks can be repeated after a loss (docs/internals/tasks.md)."""

import functools
import os
import sys

from _mos_counts import replace

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import ModuleType
    from typing import Any

# Which of a worker's tasks may be repeated. The first two apply only to tasks without effects.
FIRST_TASK, ANY_TASK, DESPITE_EFFECTS = range(3)
# The first byte of a worker's message has these flags. After its last, it uses the pool's own queues.
HAS_RESULT, WANTS_TASK, WITHDRAWS, IS_LAST = 1, 2, 4, 8
# Other queues may pickle or frame their messages differently.
KNOWN_QUEUES = (
    "concurrent.futures.process",
    "loky.backend.queues",
    "loky.process_executor",
    "multiprocess.queues",
    "multiprocessing.queues",
)
# Returns None if the hook's files can no longer be read, as after setuid().
load = sys.modules["_mos_hook"].load
retries_all = os.environ.get("MOS_RETRY_TASKS") == "all"


class Policy:
    """How the workers of a pool are replaced."""

    def __init__(self, process: "Any") -> None:
        from _mos_template import start_method

        args, method = process._args, start_method(process)
        module = process._target.__module__
        # The pool itself replaces workers, so that tasks cannot rely on their state.
        self.is_transient = "loky" in module or len(args) > 4 and bool(args[4])
        self.scope = (
            DESPITE_EFFECTS
            if retries_all
            else ANY_TASK
            if self.is_transient
            else FIRST_TASK
        )
        self.is_forked = method in ("fork", "forkserver")
        # An initializer, or the import of the main module.
        self.has_startup_code = args[2] is not None or method not in ("fork", "loky")
        # Nothing that it does before its first task matters, and home has none of its memory.
        self.starts_exempt = (
            retries_all or method == "loky" and not self.has_startup_code
        )
        # Otherwise the pool may start a worker at any time, with the program's state of that time.
        self.starts_at_once = method == "fork" or module.endswith(".pool")
        # A program that avoids fork is forked only at the user's request.
        self.has_template = self.starts_at_once and (method == "fork" or retries_all)


def is_supported(process: "Any") -> bool:
    # The broker blocks in syscalls, so it must not be a green thread.
    is_green = "gevent.monkey" in sys.modules or "eventlet" in sys.modules
    queues = process._args[:2]
    return not is_green and all(
        type(it).__module__.endswith(KNOWN_QUEUES) for it in queues
    )


def patch_spawn(module: "ModuleType") -> None:
    """A spawned worker imports the main module before it knows its pool."""
    prepare = module.prepare

    def watch_and_prepare(data: "dict[str, object]") -> None:
        if not data.get("mos_is_watched"):
            prepare(data)
            return
        import _mos_effects as effects

        effects.watch_start(retries_all)
        prepare(data)
        # Next, it opens the pool's queues.
        effects.pause()

    def get_data(*args: object, **kwargs: object) -> "dict[str, object]":
        broker = sys.modules.get("_mos_broker")
        return dict(
            original(*args, **kwargs),
            mos_is_watched=bool(broker and broker.is_starting()),
        )

    original = module.get_preparation_data
    vars(module).update(prepare=watch_and_prepare, get_preparation_data=get_data)


def patch_pool(module: "ModuleType") -> None:
    cls = module.Pool
    init, populate = cls.__init__, cls._repopulate_pool

    @functools.wraps(init)
    def init_with_broker(self: "Any", *args: object, **kwargs: object) -> None:
        if isinstance(self, module.ThreadPool) or not load("_mos_broker"):
            init(self, *args, **kwargs)
            return
        broker = self._mos_broker = load("_mos_broker").Broker()
        try:
            init(self, *args, **kwargs)
        finally:
            broker.enable()

    def populate_with_broker(self: "Any") -> None:
        if "_mos_broker" in vars(self) and hasattr(self._inqueue, "_reader"):
            self._inqueue._mos_broker = self._mos_broker
            self._mos_broker.unstarted = self._processes
        populate(self)

    cls.__init__, cls._repopulate_pool = init_with_broker, populate_with_broker


def patch_executor(module: "ModuleType") -> None:
    submit = module.ProcessPoolExecutor.submit

    @functools.wraps(submit)
    def submit_with_broker(*args: "Any", **kwargs: object) -> object:
        queue = args[0]._call_queue
        if queue is None or "_mos_broker" in vars(queue) or not load("_mos_broker"):
            return submit(*args, **kwargs)
        broker = vars(queue).setdefault("_mos_broker", load("_mos_broker").Broker())
        broker.unstarted = args[0]._max_workers
        try:
            return submit(*args, **kwargs)
        finally:
            broker.enable()

    def kill_for_good(kill: "Any", process: "Any", *args: object) -> None:
        getattr(process._popen, "stop_replacing", lambda: None)()
        kill(process, *args)

    module.ProcessPoolExecutor.submit = submit_with_broker
    # loky kills its workers by pid.
    for name in "kill_process_tree", "recursive_terminate":
        replace(module, name, kill_for_good)


def patch(module: "ModuleType") -> None:
    if hasattr(module, "ProcessPoolExecutor"):
        patch_executor(module)
    elif hasattr(module, "ThreadPool"):
        patch_pool(module)
    else:
        patch_spawn(module)
