"""Fails a process that never learns of an executor's lost worker, which may have held output."""

from __future__ import annotations

import atexit
import os
import sys
import threading

from _mos_warden import hook, tell_user

STATUS = 1
recorded: list[Loss] = []


class Loss:
    """Each executor has one. It gets an error if a worker is lost while no task is pending."""

    def __init__(self) -> None:
        self.error: Exception | None = None
        # Whether an exception has told the program.
        self.is_known = False

    def record(self, error: Exception) -> None:
        self.error = error
        recorded.append(self)
        # Python 3.8 shuts executors down in an exit handler, and runs none that is added then.
        if sys.version_info < (3, 9) and not threading.main_thread().is_alive():  # noqa: UP036
            fail_at_exit()
        else:
            atexit.register(fail_at_exit)

    def on_raised(self) -> None:
        """Python ignores the exceptions of exit handlers."""
        thread = threading.current_thread()
        self.is_known |= thread is not threading.main_thread() or thread.is_alive()


def report() -> int:
    """Returns the exit status that the unknown losses call for."""
    unknown = [it for it in recorded if not it.is_known]
    for it in unknown:
        it.is_known = True
        tell_user(
            f"process {os.getpid()} fails, since output may be missing: {it.error}"
        )
    return STATUS if unknown else 0


def fail_at_exit() -> None:
    """An exit handler of Python cannot set the status. One of C can, after Python has flushed its files."""
    if not report():
        return
    try:
        ctypes = hook.standard("ctypes")
        libc = ctypes.CDLL(None)
        libc["__cxa_atexit"](libc.exit, ctypes.c_void_p(STATUS), None)
    except (AttributeError, ImportError, OSError):
        try:
            sys.stdout.flush()
        finally:
            os._exit(STATUS)


os.register_at_fork(after_in_child=recorded.clear)
