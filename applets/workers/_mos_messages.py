"""Reads, writes and keeps the messages of multiprocessing connections, without unpickling them."""

import os
import select
from contextlib import suppress
from fcntl import fcntl
from struct import pack

from _mos_template import private

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

# A blocked writer considers giving up this often.
PATIENCE_MS = 200
F_SETPIPE_SZ, LARGE_PIPE = 1031, 1 << 20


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


def prefix_of(size: int) -> bytes:
    return pack("!i", size) if size < 1 << 31 else pack("!iQ", -1, size)


def write_message(fd: int, data: memoryview, gives_up: "Callable[[], bool]") -> None:
    """Like send_bytes() on a nonblocking fd. Drops the message if the pipe has no reader."""
    prefix = prefix_of(len(data))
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


def enlarge_pipe(fd: int) -> None:
    """A large message then takes fewer context switches."""
    with suppress(OSError):
        fcntl(fd, F_SETPIPE_SZ, LARGE_PIPE)


class Stream:
    """The messages on a socket. It never blocks, so that a slow transfer delays no other."""

    def __init__(self, fd: int) -> None:
        os.set_blocking(fd, False)
        self.fd = fd
        self.unsent: list[memoryview] = []
        # The size of the last message that was sent.
        self.sent_size = 0
        # Of the next message: its prefix, its buffer, and the part of that which is missing.
        self.prefix = b""
        self.data = self.rest = memoryview(b"")

    def bytes_in_transit(self) -> int:
        return len(self.data) + (self.sent_size if self.unsent else 0)

    def send(self, data: memoryview) -> None:
        self.unsent += memoryview(prefix_of(len(data))), data
        self.sent_size = len(data)
        self.flush()

    def flush(self) -> None:
        unsent = self.unsent
        try:
            while unsent:
                count = os.writev(self.fd, unsent)
                while unsent and count >= len(unsent[0]):
                    count -= len(unsent.pop(0))
                if count:
                    unsent[0] = unsent[0][count:]
        except BlockingIOError:
            pass
        except ConnectionError:  # A read reports it.
            unsent.clear()

    def next_size(self) -> int:
        """Like receive(), it raises BlockingIOError if it has to be called again."""
        while True:
            start, end = (4, 12) if self.prefix[:4] == b"\xff" * 4 else (0, 4)
            if len(self.prefix) == end:
                return int.from_bytes(self.prefix[start:], "big")
            part = os.read(self.fd, end - len(self.prefix))
            if not part:
                raise EOFError
            self.prefix += part

    def receive(self) -> memoryview:
        if not self.data:
            self.data = self.rest = memoryview(bytearray(self.next_size()))
        while self.rest:
            count = os.readv(self.fd, [self.rest])
            if not count:
                raise EOFError
            self.rest = self.rest[count:]
        message, self.prefix = self.data, b""
        self.data = self.rest = memoryview(b"")
        return message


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
