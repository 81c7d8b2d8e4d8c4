"""nested.py CASE... checks nested pools that have yet to grow. It needs one home CPU."""

import _posixsubprocess
import multiprocessing
import multiprocessing.resource_tracker
import os
import signal
import sys
import tempfile
import time
from concurrent.futures import BrokenExecutor, ProcessPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from subprocess import Popen
from unittest.mock import patch

FORK, SPAWN = map(multiprocessing.get_context, ["fork", "spawn"])
# The oldest Python that has what a case needs. The default is 3.9, before which an executor with an
# initializer starts all workers at once. max_tasks_per_child came with 3.11.
OLDEST = {
    "with_pool": (3, 8),
    "with_executor": (3, 8),
    "with_derived_variable": (3, 8),
    "with_recycled_worker": (3, 11),
    "with_stale_idle_count": (3, 11),
}
MESSAGE = "the process that starts workers has ended"
# Like setproctitle, it moves the variables and clears the memory that /proc/self/environ shows.
CLEAR_INITIAL_VARIABLES = """
import ctypes, os
array = ctypes.POINTER(ctypes.c_void_p).in_dll(ctypes.CDLL(None), "environ")
addresses = list(iter(iter(array).__next__, None))
stack = next(it for it in open("/proc/self/maps") if "[stack]" in it)
start, end = (int(it, 16) for it in stack.split()[0].split("-"))
os.environ.update(os.environ)
for address in addresses:
    if start <= address < end:
        ctypes.memset(address, 0, len(ctypes.string_at(address)))
assert b"PYTHONPATH=" not in open("/proc/self/environ", "rb").read()
open(f"{os.path.dirname(__file__)}/cleared-{os.getpid()}", "w").close()
"""


def copies():
    """The processes of this job that have not called exec."""
    found, own = set(), Path("/proc/self/cmdline").read_bytes()
    for it in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if (it / "cmdline").read_bytes() == own and (it / "cwd").samefile("."):
                found.add(int(it.name))
    return found


def kill_template(earlier):
    workers = {it.pid for it in multiprocessing.active_children()}
    (template,) = copies() - earlier - workers
    os.kill(template, signal.SIGKILL)


def meet(name):
    """Needs a second worker."""
    Path(name).touch()
    while not (os.path.exists("one") and os.path.exists("other")):
        time.sleep(0.02)


def with_pool():
    earlier = copies()
    with FORK.Pool() as pool:
        pool.apply(int)
        kill_template(earlier)
        try:
            pool.map(meet, ["one", "other"], 1)
        except RuntimeError as error:
            return MESSAGE in str(error)


def with_executor():
    earlier = copies()
    with ProcessPoolExecutor(mp_context=FORK) as executor:
        executor.submit(int).result()
        kill_template(earlier)
        try:
            list(executor.map(meet, ["one", "other"]))
        except BrokenExecutor:
            return True


@contextmanager
def without_growth():
    """A pool with an initializer grows if its first task takes a second."""
    growth = sys.modules["_mos_growth"]
    interval, growth.INTERVAL = growth.INTERVAL, 1000
    yield
    growth.INTERVAL = interval


def with_missing_initializers():
    earlier = copies()
    executor = ProcessPoolExecutor(mp_context=FORK, initializer=int)
    with without_growth():
        executor.submit(int).result()
    kill_template(earlier)
    try:
        executor.shutdown()
    except BrokenExecutor as error:
        return MESSAGE in str(error)


def continue_first_worker():
    with suppress(FileNotFoundError, ProcessLookupError):
        os.kill(int(Path("stopped").read_text()), signal.SIGCONT)


def with_terminated_workers():
    """The first worker dies with the queue's lock, after the others have been started."""
    executor = ProcessPoolExecutor(mp_context=FORK, initializer=continue_first_worker)
    with without_growth():
        for _ in range(2):
            executor.submit(int).result()
    (first,) = multiprocessing.active_children()
    while executor._call_queue._rlock._semlock._get_value():
        time.sleep(0.02)
    os.kill(first.pid, signal.SIGSTOP)
    os.waitid(os.P_PID, first.pid, os.WSTOPPED)
    Path("stopped").write_text(str(first.pid))
    first.terminate()
    executor.shutdown()
    return first.exitcode == -signal.SIGTERM and not multiprocessing.active_children()


def keep(settings):
    with settings["lock"]:
        os.environ["ARGUMENT"] = settings["phase"]


def report_phase(directory, name):
    """Needs a second worker, if it has a name."""
    variables = map(os.getenv, ["PHASE", "ARGUMENT", "FROM_C", "ONLY_after"])
    seen = os.path.basename(os.getcwd()), *variables
    if name:
        os.chdir(directory)
        meet(name)
    return seen


def check_phase(names, **options):
    """Natively, both workers start in submit(), and no other starts before their tasks."""

    def enter(phase):
        os.makedirs(f"{directory}/{phase}")
        os.chdir(f"{directory}/{phase}")
        os.environ["PHASE"] = settings["phase"] = phase
        os.putenv("FROM_C", phase)
        os.putenv(f"ONLY_{phase}", phase)
        locks.append(settings.get("lock"))
        settings["lock"] = SPAWN.Lock()

    top, directory, settings = os.getcwd(), tempfile.mkdtemp(dir=os.getcwd()), {}
    locks = []
    os.unsetenv("ONLY_after")
    enter("before")
    with ProcessPoolExecutor(None, SPAWN, keep, [settings], **options) as executor:
        futures = [executor.submit(report_phase, directory, it) for it in names]
        enter("after")
        if names[0]:
            # Once the first worker has opened the earlier lock, only the hook refers to it.
            while not os.path.exists(f"{directory}/{names[0]}"):
                time.sleep(0.02)
            locks.clear()
        seen = [it.result() for it in futures]
    os.chdir(top)
    assert seen == [("before",) * 4 + (None,)] * 2, seen
    return True


def with_later_changes():
    return check_phase(["one", "other"])


def with_recycled_worker():
    with without_growth():
        return check_phase(["", ""], max_tasks_per_child=1)


def with_stale_idle_count():
    """The library does not replace a recycled worker while it counts one as idle."""
    executor = ProcessPoolExecutor(None, SPAWN, max_tasks_per_child=2)
    with executor, without_growth():
        futures = [executor.submit(abs, -it) for it in range(3)]
        return [it.result() for it in futures] == [0, 1, 2]


def forget_meeting():
    for name in "one", "other":
        with suppress(FileNotFoundError):
            os.remove(name)


def meet_with_variables(name):
    meet(name)
    return os.getenv("PHASE"), os.environ["PYTHONPATH"]


def with_change_during_spawn():
    """Another thread could change a variable just before a late worker's exec."""

    def change_and_spawn(*args):
        with patch.dict(os.environ, PHASE="after"):
            return spawn(*args)

    forget_meeting()
    os.environ["PHASE"], spawn = "before", multiprocessing.util.spawnv_passfds
    with patch.dict(os.environ, PYTHONPATH="/before"):
        pool = SPAWN.Pool()
    with pool, patch("multiprocessing.util.spawnv_passfds", change_and_spawn):
        first, second = pool.map(meet_with_variables, ["one", "other"], 1)
    assert first == second and first[0] == "before", (first, second)
    return True


def with_refused_ctypes():
    def refuse(event, _):
        if event.startswith("ctypes.") and is_refusing:
            raise RuntimeError(event)

    is_refusing = True
    sys.addaudithook(refuse)
    has_passed = with_two_tasks() and with_later_changes()
    is_refusing = False
    return has_passed


@contextmanager
def startup_code(code):
    """Yields the directory of the sitecustomize.py that new interpreters run."""
    site = Path(tempfile.mkdtemp(dir=os.getcwd()))
    (site / "sitecustomize.py").write_text(code)
    with patch.dict(os.environ, PYTHONPATH=f"{os.environ['PYTHONPATH']}:{site}"):
        yield site


def with_process_title():
    """Startup code overwrites the variables that a worker was spawned with."""
    with startup_code(CLEAR_INITIAL_VARIABLES) as site:
        return with_later_changes() and len(list(site.glob("cleared-*"))) >= 2


def meet_after_startup(name):
    meet(name)
    return os.getenv("DERIVED"), hash("text")


def with_startup_code():
    """It reads variables before the hook could restore them, as the interpreter does."""
    code = 'import os; os.environ["DERIVED"] = os.environ["PHASE"]'
    forget_meeting()
    before = {"PHASE": "before", "PYTHONHASHSEED": "1"}
    with startup_code(code), patch.dict(os.environ, before), SPAWN.Pool() as pool:
        os.environ.update(PHASE="after", PYTHONHASHSEED="2")
        first, second = pool.map(meet_after_startup, ["one", "other"], 1)
    assert first == second and first[0] == "before", (first, second)
    return True


def with_frozen_program():
    """The command line of its workers has another form."""
    multiprocessing.resource_tracker.ensure_running()
    program = Path(tempfile.mkdtemp(dir=os.getcwd()), "frozen")
    code = "from multiprocessing.spawn import freeze_support; freeze_support()"
    program.write_text(f'#!/bin/sh\nexec {sys.executable} -c "{code}" "$@"\n')
    program.chmod(0o700)
    SPAWN.set_executable(str(program))
    try:
        with patch.object(sys, "frozen", True, create=True):
            return with_startup_code()
    finally:
        SPAWN.set_executable(sys.executable)


def meet_with_environment(name):
    meet(name)
    return dict(os.environ)


def numbered_variables(count):
    return {f"NUMBERED_VARIABLE_{it:04}": "1" for it in range(count)}


def check_launcher(launch, added, later_count=0):
    """`launch` replaces the library's function that executes a worker, and sets ADDED to `added`."""
    multiprocessing.resource_tracker.ensure_running()
    forget_meeting()
    launcher = patch("multiprocessing.util.spawnv_passfds", launch)
    before = patch.dict(os.environ, PHASE="before", OMP_NUM_THREADS="8")
    with launcher, before, SPAWN.Pool() as pool:
        os.environ.update(numbered_variables(later_count), PHASE="after", LATER="1")
        del os.environ["OMP_NUM_THREADS"]
        first, second = pool.map(meet_with_environment, ["one", "other"], 1)
    assert first == second, first.items() ^ second.items()
    seen = [first.get(it) for it in ("PHASE", "OMP_NUM_THREADS", "LATER", "ADDED")]
    assert seen == ["before", "8", None, added], seen
    return True


def use_posix_spawn(path, args, fds):
    inherited = [(os.POSIX_SPAWN_DUP2, it, it) for it in fds]
    return os.posix_spawn(path, args, os.environ, file_actions=inherited)


def with_derived_variable():
    """The program executes its workers, and their startup code copies a variable that has changed."""
    multiprocessing.resource_tracker.ensure_running()
    forget_meeting()
    launcher = patch("multiprocessing.util.spawnv_passfds", use_posix_spawn)
    startup = startup_code('import os; os.environ["DERIVED"] = os.environ["PHASE"]')
    before = patch.dict(os.environ, PHASE="before", DERIVED="before")
    with launcher, startup, before, SPAWN.Pool() as pool:
        os.environ["PHASE"] = "after"
        results = pool.map(meet_with_environment, ["one", "other"], 1)
    return [it["DERIVED"] for it in results] == ["before"] * 2


def with_own_launchers():
    def add_variable(path, args, fds):
        variables = dict(os.environ, ADDED="1")
        with patch("subprocess._fork_exec", _posixsubprocess.fork_exec, create=True):
            children.append(Popen(args, executable=path, pass_fds=fds, env=variables))
        return children[-1].pid

    children = []
    return (
        check_launcher(multiprocessing.util.spawnv_passfds, None)
        and check_launcher(use_posix_spawn, None)
        and check_launcher(add_variable, "1")
        and check_launcher(multiprocessing.util.spawnv_passfds, None, later_count=500)
        and check_launcher(use_posix_spawn, None, later_count=500)
    )


def with_changes_beside_os_environ():
    """The program's launcher passes on what the C library has, and startup code sets a default."""

    def fork_and_execute(path, args, fds):
        # Python 3.14 closes the resource tracker's fd in a forked child.
        copies = {it: os.dup(it) for it in fds}
        pid = os.fork()
        if not pid:
            for fd, copy in copies.items():
                os.dup2(copy, fd)
            os.execv(path, args)
        for copy in copies.values():
            os.close(copy)
        return pid

    multiprocessing.resource_tracker.ensure_running()
    forget_meeting()
    launcher = patch("multiprocessing.util.spawnv_passfds", fork_and_execute)
    startup = startup_code('import os; os.environ.setdefault("REMOVED", "default")')
    before = patch.dict(os.environ, PHASE="before", REMOVED="1", OMP_NUM_THREADS="8")
    with launcher, startup, before, SPAWN.Pool() as pool:
        os.putenv("PHASE", "after")
        os.putenv("LATER", "1")
        del os.environ["REMOVED"]
        results = pool.map(meet_with_environment, ["one", "other"], 1)
    os.unsetenv("LATER")
    names = "PHASE", "LATER", "REMOVED", "OMP_NUM_THREADS", "MOS_WARNED"
    seen = [[it.get(name) for name in names] for it in results]
    assert seen == [["before", None, "1", "8", None]] * 2, seen
    return True


def with_replaced_os_environ():
    """A dictionary may hold values that cannot be hashed."""
    forget_meeting()
    with patch("os.environ", dict(os.environ, PHASE="before")), SPAWN.Pool() as pool:
        os.environ["LATER"] = ["a"]
        first, second = pool.map(meet_with_environment, ["one", "other"], 1)
    return first == second


def check_failed_start(before, after, later_count=0):
    """A late worker dies before it reads its arguments. The variable LARGE has the given sizes."""
    # Only the first worker gets past this code.
    code = """if "--multiprocessing-fork" in open("/proc/self/cmdline").read():
    import os
    try:
        os.mkdir(os.path.dirname(__file__) + "/first")
    except FileExistsError:
        open(os.path.dirname(__file__) + "/failed", "w").close()
        os._exit(1)
"""
    forget_meeting()
    large = patch.dict(os.environ, LARGE="x" * before)
    with startup_code(code) as site, large, SPAWN.Pool() as pool:
        os.environ.update(numbered_variables(later_count), LARGE="x" * after)
        pool.map_async(meet, ["one", "other"], 1)
        while not (site / "failed").exists():
            time.sleep(0.02)
    return True


def with_failed_start():
    """The variables exceed a pipe's capacity."""
    return check_failed_start(100_000, 100_000) and check_failed_start(0, 100_000)


def with_failed_start_after_many_additions():
    """The names of the added variables exceed a pipe's capacity."""
    return check_failed_start(0, 0, later_count=4000)


def with_two_tasks():
    """A third worker would not exist natively, and would inherit a later state."""
    forget_meeting()
    with ProcessPoolExecutor(None, SPAWN) as executor:
        list(executor.map(meet, ["one", "other"]))
        return len(executor._processes) == 2


if __name__ == "__main__":
    with ProcessPoolExecutor(1, FORK) as outer:
        for case in sys.argv[1:]:
            if sys.version_info >= OLDEST.get(case, (3, 9)):
                assert outer.submit(globals()[case]).result(), case
            else:
                print(f"skipped: {case} needs a later Python", file=sys.stderr)
    print("ok")
