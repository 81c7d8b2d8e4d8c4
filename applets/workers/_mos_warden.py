"""Requests to the job's warden and to a worker's host, and messages to the user."""

import os
from errno import EAGAIN, ENOENT, EOWNERDEAD
from time import monotonic

# The second is sys::launch::OWN_REQUEST.
SYS_OPEN, OWN_REQUEST = 2, 0x6D6F7321
# The requests about a worker, as in src/home/warden/pools/mod.rs.
EXEMPT, REVOKE, WATCH, REPEATED, ASK, NEW, FLUSHES = range(7)
MAX_COUNT = 63
# The share of the job with which a thread pool asks for admission.
THREADS = 255
# The fd and the steps of src/guest/recovery/tasks.rs.
HOST_FD = -0x6D6F74
BEGIN, END, STOP, PAUSE, RESUME, BEGIN_EXEMPT, IS_WATCHED = range(7)
# wire::tasks::Report::NEW_WORKER
NEW_WORKER = 1 << 20
# The least time between two reports of finished tasks.
REPORT_SECONDS = 1


def ask(name: str, value: int) -> int:
    """Returns an errno, which is ENOENT if the warden does not know the request."""
    path = b"/proc/self/" + name.encode()
    try:
        os.open(path, os.O_CREAT, value)
    except OSError as error:
        if error.errno and error.errno != ENOENT:
            return error.errno
    # Under --no-intercept, only a marked syscall reaches the warden.
    try:
        import ctypes

        libc = ctypes.CDLL(None, use_errno=True)
        libc.syscall(SYS_OPEN, path, os.O_CREAT, value, OWN_REQUEST)
    except (AttributeError, ImportError, OSError):
        return ENOENT
    return ctypes.get_errno()


def tell_user(text: str) -> None:
    try:
        os.write(2, f"mosrun: {text}\n".encode(errors="replace"))
    except OSError:
        pass


def about_worker(pid: int, request: int = ASK, count: int = 0) -> bool:
    """Returns whether the worker was lost, and may be replaced."""
    value = min(count, MAX_COUNT) << 25 | pid << 3 | request
    return ask("mosworker", value) == EOWNERDEAD


def was_lost(pid: int) -> bool:
    return ask("moslost", pid) == EOWNERDEAD


def admit(percent: int, stalled: float) -> bool:
    """Returns whether a pool may grow. Asking is not an effect of a task."""
    tell_host(PAUSE)
    errno = ask("mosadmit", min(int(stalled), 1 << 20) << 8 | percent)
    tell_host(RESUME)
    return errno != EAGAIN and (percent != THREADS or stalled >= 1)


def tell_host(step: int, channel: int = NEW_WORKER) -> bool:
    """Returns whether the process is remote, and its task could be repeated."""
    try:
        return os.lseek(HOST_FD, channel, step) == 1
    except OSError:
        return False


class FinishedTasks:
    """Counts a pool's results for mosmon. One thread may add them while another reports them."""

    def __init__(self) -> None:
        self.is_wanted, self.is_scheduled = False, False
        self.count, self.reported, self.due = 0, 0, monotonic()

    def add(self, count: int) -> bool:
        """Returns whether the thread that reports must be woken."""
        self.count += count
        if self.is_scheduled or not (count and self.is_wanted):
            return False
        self.is_scheduled = True
        return True

    def before_wait(self, timeout: "float | None") -> "float | None":
        """Reports if that is due. Returns the timeout, shortened if a report is still to come."""
        self.is_scheduled = False
        if monotonic() >= self.due:
            self.report()
        if self.count == self.reported or not self.is_wanted:
            return timeout
        self.is_scheduled, left = True, max(self.due - monotonic(), 0)
        return left if timeout is None else min(left, timeout)

    def report(self) -> None:
        count = self.count - self.reported
        if not (count and self.is_wanted):
            return
        self.reported += count
        try:
            os.open("/proc/self/mosfinished", os.O_CREAT, count)
        except OSError as error:  # It always fails.
            self.is_wanted = error.errno != ENOENT
        self.due = monotonic() + REPORT_SECONDS
