"""Fails a process that never learns of an executor's lost worker, which may have held output."""

from __future__ import annotations

import atexit
import os
import sys
import threading
import weakref

from _mos_warden import hook, tell_user

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

STATUS = 1
recorded: list[Loss] = []


class Loss:
    """Each executor has one. It gets an error if a worker is lost."""

    def __init__(self) -> None:
        self.error: Exception | None = None
        # Whether an exception has told the program.
        self.is_known = False
        # Whether tasks were pending, so that their futures have the error.
        self.has_futures = False

    def watch(self, futures: list[Any]) -> None:
        """Call before these futures fail. The program knows of the loss once it has read one's exception."""

        def get(future: object) -> object:
            if (error := vars(future)["_exception"]) is not None:
                self.on_raised()
            return error

        def set_exception(future: Any, error: BaseException) -> None:
            """Otherwise a cancelled future would end the executor's thread, or never wake its waiters."""
            try:
                cls.set_exception(future, error)
            except Exception:
                if not future.cancelled():
                    raise
                future.set_running_or_notify_cancel()

        watched = property(get, lambda it, error: vars(it).update(_exception=error))
        if futures:
            cls: Any = type(futures[0])
            self.has_futures = True
            members = {"_exception": watched, "set_exception": set_exception}
            subclass = type(cls.__name__, (cls,), members)
            for future in futures:
                future.__class__ = subclass

    def record(self, error: Exception) -> None:
        self.error = error
        recorded.append(self)
        # Python 3.8 shuts executors down in an exit handler, and runs none that is added then.
        if sys.version_info < (3, 9) and not threading.main_thread().is_alive():
            fail_at_exit()
        else:
            atexit.register(fail_at_exit)

    def on_raised(self) -> None:
        """Python ignores the exceptions of exit handlers."""
        thread = threading.current_thread()
        if thread is not threading.main_thread() or thread.is_alive():
            self.is_known = True

    def watch_uncaught(self, error: Exception) -> Exception:
        """An exception that ends a thread does not change the exit status."""
        # The error's traceback would keep the executor alive.
        previous, raised = threading.excepthook, weakref.ref(error)

        def excepthook(args: Any) -> None:
            self.is_known &= args.exc_value is not raised()
            previous(args)

        if threading.current_thread() is not threading.main_thread():
            threading.excepthook = excepthook
        return error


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
