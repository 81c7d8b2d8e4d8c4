"""Reads, writes and keeps the messages of multiprocessing connections, without unpickling them."""

from __future__ import annotations

import _socket
import os
from contextlib import suppress
from fcntl import fcntl
from struct import pack
from weakref import WeakSet

from _mos_warden import hook

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

F_SETPIPE_SZ, LARGE_PIPE = 1031, 1 << 20
# The hook's files, which a forked child closes.
private: WeakSet[Any] = WeakSet()


class Socket(_socket.socket):
    """Neither green threads nor a default timeout affect it, and dropping it causes no warning."""

    def __init__(self, fd: int) -> None:
        super().__init__(fileno=fd)
        self.setblocking(True)

    def __del__(self) -> None:
        self.close()


def socket_pair(kind: int = _socket.SOCK_STREAM) -> tuple[Socket, Socket]:
    """The first end is private."""
    near, far = (
        Socket(it.detach()) for it in _socket.socketpair(_socket.AF_UNIX, kind)
    )
    private.add(near)
    return near, far


def close_private() -> None:
    for file in list(private):
        with suppress(OSError):
            file.close()


def enlarge_pipe(fd: int, size: int) -> None:
    """A large message then takes fewer context switches."""
    if size > LARGE_PIPE:
        with suppress(OSError):
            fcntl(fd, F_SETPIPE_SZ, LARGE_PIPE)


class Stream:
    """The messages on a pipe or socket. If that does not block, a slow transfer delays no other."""

    def __init__(self, fd: int) -> None:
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
        size = self.sent_size = len(data)
        prefix = pack("!i", size) if size < 1 << 31 else pack("!iQ", -1, size)
        self.unsent += memoryview(prefix), data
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
        except ConnectionError:  # Nobody reads any more.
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


class Kept:
    """A message that may be needed again, in memory or in an unlinked file."""

    def __init__(self, data: memoryview) -> None:
        self.data: memoryview | None = data
        self.size, self.losses = len(data), 0
        self.file: Any = None

    def move_to_file(self) -> None:
        """If the disk is full, it has neither data nor a file afterwards."""
        tempfile = hook.standard("tempfile")
        data, self.data = self.data, None
        directory = os.environ.get("TMPDIR") or "/var/tmp"
        with suppress(OSError):
            self.file = self.file or tempfile.TemporaryFile("w+b", 0, dir=directory)
            private.add(self.file)
            while data:
                data = data[self.file.write(data) :]
        if data:
            self.close()

    def load(self) -> memoryview:
        if self.data is not None:
            return self.data
        self.file.seek(0)
        return memoryview(self.file.readall())

    def close(self) -> None:
        if self.file:
            self.file.close()
        self.file = None

    __del__ = close


os.register_at_fork(after_in_child=close_private)
