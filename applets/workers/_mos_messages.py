"""Reads, writes and keeps the messages of multiprocessing connections, without unpickling them."""

import os
import select
from struct import pack

from _mos_template import private

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

# A blocked writer considers giving up this often.
PATIENCE_MS = 200


def read_exactly(fd: int, size: int) -> memoryview:
    data = rest = memoryview(bytearray(size))
    while rest:
        count = os.readv(fd, [rest])
        if not count:
            raise EOFError
        rest = rest[count:]
    return data


def receive(connection: "Any") -> memoryview:
    """Like recv_bytes(), with fewer copies."""
    fd = connection.fileno()
    size = int.from_bytes(read_exactly(fd, 4), "big", signed=True)
    return read_exactly(
        fd, size if size >= 0 else int.from_bytes(read_exactly(fd, 8), "big")
    )


def write_message(fd: int, data: memoryview, gives_up: "Callable[[], bool]") -> None:
    """Like send_bytes() on a nonblocking fd. Drops the message if the pipe has no reader."""
    size = len(data)
    prefix = pack("!i", size) if size < 1 << 31 else pack("!iQ", -1, size)
    while prefix or data:
        try:
            count = os.writev(fd, [prefix, data])
            prefix, data = prefix[count:], data[max(count - len(prefix), 0) :]
        except BlockingIOError:
            poller = select.poll()
            poller.register(fd, select.POLLOUT)
            if not poller.poll(PATIENCE_MS) and gives_up():
                return
        except BrokenPipeError:
            return


class Task:
    def __init__(self, data: memoryview) -> None:
        self.data: memoryview | None = data
        self.size, self.losses = len(data), 0
        self.file: Any = None

    def move_to_file(self) -> None:
        """If the disk is full, the task cannot be repeated."""
        import tempfile

        data, self.data = self.data or memoryview(b""), None
        try:
            directory = os.environ.get("TMPDIR") or "/var/tmp"
            self.file = tempfile.TemporaryFile(buffering=0, dir=directory)  # noqa: SIM115
            private.add(self.file)
            while data:
                data = data[self.file.write(data) :]
        except OSError:
            self.close()

    def load(self) -> memoryview:
        if self.data is None:
            self.file.seek(0)
            self.data = read_exactly(self.file.fileno(), self.size)
            self.close()
        return self.data

    def close(self) -> None:
        if self.file:
            self.file.close()
        self.file = None
