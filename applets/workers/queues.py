"""Makes each get and put of a multiprocessing queue one request from a remote process.

The deputy takes the queue's real lock, moves one message and releases the lock, so that no other
process waits for the network. src/syscall/queue.rs describes the syscall. Whatever the deputy leaves
undone is done here with ordinary syscalls, which also raise the usual errors.
"""

import sys
from errno import EBADF, EOPNOTSUPP
from functools import partial, wraps
from os import read, write, writev
from struct import pack
from time import monotonic

QUEUE_FD = -0x6D6F71
# The fields, kinds and statuses of Transfer in src/sys/stub/stage/request.rs.
KIND, FD, LOCK, SLOTS, TIMEOUT_NS, REMAINING, CAPACITY, IS_LOCKED, DONE, STATUS = range(10)
ACQUIRE, READ, WRITE = range(3)
ABORTED, COMPLETE, INCOMPLETE, TIMED_OUT, FAILED = range(5)

# At home, a process asks whether it has migrated at most this often, and while it waits for a lock
# at least this often (seconds).
PROBE_INTERVAL, RECHECK_INTERVAL = 0.05, 0.25
MIN_BUFFER, MAX_BUFFER = 128 << 10, 8 << 20
# The host recognizes a process that signals keep from making progress only in an ordinary syscall.
MAX_ABORTS = 8
MAX_TIMEOUT = 1e6

# Until when the process is taken to be at home.
UNKNOWN, REMOTE = -1.0, -2.0
home_until = UNKNOWN
spare_buffers: "list[bytearray]" = []


def request(vector):
    """Returns whether a host has accepted it."""
    global home_until
    try:
        writev(QUEUE_FD, vector)
    except OSError as error:
        if error.errno == EBADF:
            home_until = monotonic() + PROBE_INTERVAL
        elif error.errno != EOPNOTSUPP:
            raise
        return False
    home_until = REMOTE
    return True


def is_remote():
    return home_until == REMOTE or monotonic() >= home_until and request(())


def declare(fds):
    """Tells the host that the program learns nothing from when this process reads or closes these."""
    request([pack(f"{len(fds)}i", *fds)])


def time_left(deadline):
    return None if deadline is None else max(deadline - monotonic(), 0)


def acquire_briefly(lock, deadline):
    limit = RECHECK_INTERVAL if deadline is None else min(time_left(deadline), RECHECK_INTERVAL)
    return lock.acquire(True, limit)


class Transfer:
    """Acquires a semaphore. The subclasses then move a message, and release it."""

    kind, buffer = ACQUIRE, b""

    def __init__(self, lock, connection=None, slots=None):
        self.lock, self.connection, self.slots = lock, connection, slots
        self.words = words = memoryview(bytearray(80)).cast("q")
        words[KIND], words[LOCK], words[SLOTS] = self.kind, lock.handle, slots.handle if slots else 0

    def vector(self, timeout):
        words = self.words
        words[FD] = self.connection.fileno() if self.connection else -1
        words[TIMEOUT_NS] = -1 if timeout is None else int(timeout * 1e9)
        words[STATUS] = ABORTED
        return [words, self.buffer]

    def run(self, deadline=None):
        """Returns False after a timeout."""
        words, aborts = self.words, 0
        try:
            self.absorb()
            while words[STATUS] != COMPLETE:
                if words[STATUS] != FAILED and aborts < MAX_ABORTS and is_remote():
                    if not request(self.vector(time_left(deadline))) and home_until == REMOTE:
                        words[STATUS] = FAILED
                    if words[STATUS] == TIMED_OUT:
                        return False
                    aborts = aborts + 1 if words[STATUS] == ABORTED else 0
                    self.absorb()
                elif words[IS_LOCKED]:
                    words[STATUS] = COMPLETE if self.finish_natively(deadline) else TIMED_OUT
                    return words[STATUS] == COMPLETE
                else:
                    words[IS_LOCKED] = acquire_briefly(self.lock, deadline)
                    if not words[IS_LOCKED] and time_left(deadline) == 0:
                        return False
            words[IS_LOCKED] = 0
            return True
        finally:
            if words[IS_LOCKED]:
                words[IS_LOCKED] = 0
                self.lock.release()

    def absorb(self):
        """Accounts for the bytes of the last request."""

    def finish_natively(self, deadline):
        self.words[IS_LOCKED] = 0
        return True


class Write(Transfer):
    kind, next_read = WRITE, None
    # Other workers hold the lock briefly, but this one must not wait here for a task.
    read_timeout: "float | None" = 0.002

    def set_message(self, prefix, data):
        """Data that takes several requests anyway is not copied to join its prefix."""
        data = memoryview(data)
        joined = MIN_BUFFER if len(data) > MAX_BUFFER else len(data)
        self.buffer, self.rest = memoryview(prefix + data[:joined]), data[joined:]

    def vector(self, timeout):
        vector = super().vector(timeout)
        return vector + self.next_read.vector(self.read_timeout) if self.next_read else vector

    def absorb(self):
        if self.words[DONE]:
            self.advance(self.words[DONE])
            self.words[REMAINING], self.words[DONE] = len(self.buffer) + len(self.rest), 0

    def advance(self, count):
        self.buffer = self.buffer[count:]
        if not self.buffer:
            self.buffer, self.rest = self.rest, b""

    def finish_natively(self, deadline):
        while self.buffer:
            self.advance(write(self.connection.fileno(), self.buffer))
        return True


class Read(Transfer):
    kind = READ

    def __init__(self, *args):
        super().__init__(*args)
        self.data = bytearray()

    def bounds(self):
        """Where the message starts and ends in the data. Until that is known, the prefix ends there."""
        field, start = (4, 12) if self.data[:4] == b"\xff\xff\xff\xff" else (0, 4)
        size = int.from_bytes(self.data[field:start], "big") if len(self.data) >= start else 0
        return start, start + size

    def vector(self, timeout):
        try:
            self.buffer = self.buffer or spare_buffers.pop()
        except IndexError:
            self.buffer = bytearray(MIN_BUFFER)
        # The next message of a similar size will fit.
        size = len(self.data) + self.words[REMAINING]
        if len(self.buffer) < min(size, MAX_BUFFER):
            self.buffer = bytearray(min(2 * size, MAX_BUFFER))
        return super().vector(timeout)

    def absorb(self):
        words = self.words
        if words[DONE]:
            self.data += memoryview(self.buffer)[: words[DONE]]
            start, end = self.bounds()
            words[REMAINING], words[DONE] = end - len(self.data), 0
            if len(self.data) < start:
                words[STATUS] = FAILED

    def finish_natively(self, deadline):
        if not self.data and deadline is not None and not self.connection.poll(time_left(deadline)):
            return False
        while missing := self.bounds()[1] - len(self.data):
            part = read(self.connection.fileno(), min(missing, MIN_BUFFER))
            if not part and len(self.data) in (0, self.bounds()[0]):
                raise EOFError
            if not part:
                raise OSError("got end of file during message")
            self.data += part
        if self.slots:
            self.slots.release()
        return True

    def message(self, deadline):
        is_complete = self.run(deadline)
        if self.buffer:
            spare_buffers.append(self.buffer)
        return memoryview(self.data)[self.bounds()[0] :] if is_complete else None


class WorkerLoop:
    """A pool's worker gets a task right after it puts a result, so one request does both."""

    def __init__(self, reader=None, writer=None):
        self.reader, self.writer = reader, writer
        # The Read of the next task, and whether a put has started it.
        self.next_read, self.has_started = None, False


loop = WorkerLoop()


def receive(loads, lock, connection, slots=None, deadline=None, is_locked=False):
    is_task, transfer = connection is loop.reader, None
    if is_task:
        transfer, loop.next_read = loop.next_read, None
    if not transfer:
        transfer = Read(lock, connection, slots)
        transfer.words[IS_LOCKED] = is_locked
    message = transfer.message(deadline)
    if message is None:
        raise sys.modules["queue"].Empty
    item = loads(message)
    if is_task and item is not None and home_until == REMOTE:
        loop.next_read, loop.has_started = Read(lock, connection, slots), False
    return item


def get_item(loads, lock, connection, slots=None, deadline=None):
    """Like receive, but at home it usually takes no more steps than the queue's own method."""
    is_locked = False
    try:
        if (monotonic() < home_until or not is_remote()) and not loop.next_read:
            is_locked = lock.acquire(False) or acquire_briefly(lock, deadline)
        if not is_locked or monotonic() >= home_until and is_remote():
            was_locked, is_locked = is_locked, False
            return receive(loads, lock, connection, slots, deadline, was_locked)
        if deadline is not None and not connection.poll(time_left(deadline)):
            raise sys.modules["queue"].Empty
        message = connection.recv_bytes()
        if slots:
            slots.release()
    finally:
        if is_locked:
            lock.release()
    return loads(message)


def send_bytes(lock, connection, message):
    if not is_remote() or len(message) >= 1 << 31:
        with lock:
            return connection.send_bytes(message)
    transfer = Write(lock, connection)
    transfer.set_message(pack("!i", len(message)), message)
    if connection is loop.writer and not loop.has_started:
        transfer.next_read, loop.has_started = loop.next_read, True
    transfer.run()
    if transfer.next_read and transfer.next_read.words[IS_LOCKED]:
        # The destructors of the last task run next, and must not do so under the lock.
        transfer.next_read.run()


class View:
    """An object with some attributes replaced. A queue's own methods run on it, and do the pickling."""

    def __init__(self, original, **replaced):
        self.__dict__.update(replaced, original=original)

    def __getattr__(self, name):
        return getattr(self.original, name)

    def __repr__(self):
        return repr(self.original)


def plain_lock(lock, connection):
    """Returns the lock's semaphore, unless a subclass has changed the lock or the framing."""
    is_plain = type(connection) in connection_types and type(lock).__name__ == "Lock"
    return getattr(lock, "_semlock", None) if is_plain else None


def deadline_of(block, timeout):
    return monotonic() if not block else None if timeout is None else monotonic() + timeout


def is_plain_timeout(timeout):
    # With green threads, a timed get lets the others run.
    return timeout is None or timeout < MAX_TIMEOUT and not ("gevent" in sys.modules or "eventlet" in sys.modules)


def simple_get(original, module):
    def get(self):
        lock = plain_lock(self._rlock, self._reader)
        return get_item(module._ForkingPickler.loads, lock, self._reader) if lock else original(self)

    return get


def simple_put(original, module):
    def put(self, obj):
        if lock := monotonic() >= home_until and is_remote() and plain_lock(self._wlock, self._writer):
            writer = View(self._writer, send_bytes=partial(send_bytes, lock, self._writer))
            self = View(self, _wlock=None, _writer=writer)
        return original(self, obj)

    return put


def queue_get(original, module):
    def get(self, block=True, timeout=None):
        reader = getattr(self._recv_bytes, "__self__", None)
        lock = plain_lock(self._rlock, reader)
        if not lock or self._closed or not is_plain_timeout(timeout):
            return original(self, block, timeout)
        loads = module._ForkingPickler.loads
        return get_item(loads, lock, reader, self._sem._semlock, deadline_of(block, timeout))

    return get


def queue_put(original, module):
    def put(self, obj, block=True, timeout=None):
        if is_remote() and is_plain_timeout(timeout) and hasattr(self._sem, "_semlock"):
            slot = Transfer(self._sem._semlock)
            self = View(self, _sem=View(self._sem, acquire=lambda *args: slot.run(deadline_of(*args))))
        return original(self, obj, block, timeout)

    return put


def feeder(original, module):
    def feed(buffer, notempty, send, write_lock, *args, **kwargs):
        writer = getattr(send, "__self__", None)
        if lock := plain_lock(write_lock, writer):
            send = partial(send_bytes, lock, writer)
            write_lock = View(lock, acquire=lambda: True, release=lambda: None)
        return original(buffer, notempty, send, write_lock, *args, **kwargs)

    return feed


def joblib_methods(original, module):
    def make_methods(self):
        from multiprocessing.reduction import ForkingPickler

        original(self)
        locks = plain_lock(self._rlock, self._reader), plain_lock(self._wlock, self._writer)
        if all(locks):
            send = partial(send_bytes, locks[1], self._writer)
            writer = View(self._writer, send_bytes=send, send=lambda it: send(ForkingPickler.dumps(it)))
            view = View(self, _wlock=None, _writer=writer)
            original(view)
            self.get, self.put = partial(get_item, ForkingPickler.loads, locks[0], self._reader), view.put

    return make_methods


def worker(original, module):
    def run(*args, **kwargs):
        global loop
        if not kwargs and hasattr(args[0], "_reader"):
            ends = [args[0]._reader, getattr(args[0], "_writer", None), getattr(args[1], "_reader", None)]
            declare([it.fileno() for it in ends if type(it) in connection_types and it and not it.closed])
            # With a limit on its tasks, the fifth argument, a put may be the worker's last step.
            if not any(args[4:5]):
                loop = WorkerLoop(args[0]._reader, getattr(args[1], "_writer", None))
        return original(*args, **kwargs)

    run._mos_declares_ends = True
    return run


# In a spawned process, the pipe from which it reads its arguments.
argument_fds: "list[int]" = []


def spawned_main(original, module):
    def main(fd, *args):
        argument_fds[:] = [fd]
        return original(fd, *args)

    return main


def spawned_prepare(original, module):
    def prepare(data):
        """A worker has reached its node by now, and imports the main module next."""
        declare(argument_fds)
        return original(data)

    return prepare


# The private names that the known versions of the replaced functions use.
KNOWN_NAMES = set(
    """_ExceptionWithTraceback _ForkingPickler _base _bootstrap _buffer _closed _fixup_main_from_name
    _fixup_main_from_path _helper_reraises_exception _inheriting _notempty _poll _reader _recv _recv_bytes
    _reducers _rlock _sem _send _sendback_result _sentinel _start_thread _thread _wlock _writer""".split()
)
WRITERS = [("SimpleQueue", "put", simple_put), ("Queue", "_feed", feeder)]
QUEUES = [("SimpleQueue", "get", simple_get), ("Queue", "get", queue_get), ("Queue", "put", queue_put)]
SPAWN = [("", "_main", spawned_main), ("", "prepare", spawned_prepare)]
# For each module: the class, if any, the function, and what wraps it.
PATCHES = {
    "concurrent.futures.process": [("", "_process_worker", worker)],
    "joblib.externals.loky.backend.queues": WRITERS,
    "joblib.pool": [("CustomizablePicklingQueue", "_make_methods", joblib_methods)],
    "loky.backend.queues": WRITERS,
    "multiprocess.pool": [("", "worker", worker)],
    "multiprocess.queues": QUEUES + WRITERS,
    "multiprocess.spawn": SPAWN,
    "multiprocessing.pool": [("", "worker", worker)],
    "multiprocessing.queues": QUEUES + WRITERS,
    "multiprocessing.spawn": SPAWN,
}
connection_types: "set[object]" = set()


def patch(module):
    """Leaves the functions of an unknown version alone."""
    for package in "multiprocessing", "multiprocess":
        connection_types.add(getattr(sys.modules.get(package + ".connection"), "Connection", None))
    for cls, name, wrap in PATCHES[module.__name__]:
        owner = getattr(module, cls, None) if cls else module
        original = getattr(owner, name, None)
        code = name in getattr(owner, "__dict__", ()) and getattr(original, "__code__", None)
        if not code or not {it for it in code.co_names if it[0] == "_" != it[-1]} <= KNOWN_NAMES:
            continue
        if wrap is not feeder:
            setattr(owner, name, wraps(original)(wrap(original, module)))
        elif code.co_varnames[2:4] == ("send_bytes", "writelock"):
            setattr(owner, name, staticmethod(wraps(original)(wrap(original, module))))
