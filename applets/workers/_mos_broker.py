"""Passes tasks and results between a pool's queues and its replaceable workers.

Each worker has a socket of its own, so a lost one holds no lock and leaves no partial message in a queue.
The broker is a thread that keeps each task until its result is complete. By default, a busy worker at
home uses the queues instead.
"""

from __future__ import annotations

import _thread
import os
import select
import signal
from _socket import SHUT_RDWR
from collections import deque
from contextlib import suppress

import _mos_tasks as protocol
import _mos_warden as warden
from _mos_adapter import sibling
from _mos_messages import Kept, Stream, enlarge_pipe, private, socket_pair
from _mos_queues import View

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from _mos_snapshot import StartState
    from _mos_supervisor import Supervisor
    from _mos_template import Template

# Tasks beyond this many bytes in all are kept in files.
MAX_KEPT = 64 << 20
# While this many bytes are in transit, tasks wait, and so do results that are not small.
MAX_IN_TRANSIT, MAX_SMALL = 32 << 20, 64 << 10
LOCK_SECONDS, RECHECK_SECONDS = 0.005, 0.2
# The pickled None with which a pool ends a worker is shorter than this, and every task is longer.
MIN_TASK = 16


class Worker:
    def __init__(
        self, process: Any, lost: Worker | None, template: Template | None
    ) -> None:
        self.socket, far = socket_pair()
        self.socket.setblocking(False)
        process._mos_channel = sibling(process, ".connection").Connection(far.detach())
        self.stream, self.events = Stream(self.socket.fileno()), select.EPOLLIN
        self.pid, self.is_exempt = 0, False
        self.task: Kept | None = None
        # What its replacement starts from. Only a forked worker has a template.
        self.state: StartState | None = None
        self.template = template
        self.idle_losses: int = lost.idle_losses if lost else 0
        self.owes_repeat, self.has_started = bool(lost), False
        # None while it uses the broker.
        self.is_replaced: bool | None = None

    def hang_up(self) -> None:
        """Another process may have a copy of its end. The broker still reads what has been sent."""
        with suppress(OSError):
            self.socket.shutdown(SHUT_RDWR)


class Broker:
    """Other threads call add(), start() and hang_up(), with the supervisor's lock. It ends when it has no workers."""

    def __init__(self, supervisor: Supervisor, policy: protocol.Policy) -> None:
        self.supervisor, self.pool, self.policy = supervisor, supervisor.pool, policy
        # The pool may close its ends before the workers are done.
        self.reader = open(os.dup(self.pool.tasks._reader.fileno()), "rb", 0)  # noqa: SIM115
        path = f"/proc/self/fd/{self.pool.results._writer.fileno()}"
        self.writer = open(os.open(path, os.O_WRONLY | os.O_NONBLOCK), "wb", 0)  # noqa: SIM115
        self.epoll = select.epoll()
        # An epoll object has no weak references.
        self.files = self.reader, self.writer, View(self.epoll)
        private.update(self.files)
        self.has_task, self.has_space = select.poll(), select.poll()
        self.has_task.register(self.reader, select.POLLIN)
        self.has_space.register(self.writer, select.POLLOUT)
        self.workers: dict[int, Worker] = {}
        self.idle: deque[Worker] = deque()
        self.repeats: deque[Kept] = deque()
        # The workers with a message in transit, and those whose result waits for that.
        self.in_transit: set[Worker] = set()
        self.delayed: deque[Worker] = deque()
        self.kept, self.running = 0, _thread.allocate_lock()
        self.wants_task = self.is_blocked = False

    def add(self, worker: Worker) -> None:
        worker.is_exempt = self.policy.starts_exempt
        role = warden.EXEMPT if worker.is_exempt else warden.REVOKE
        warden.about_worker(worker.pid, role)
        self.workers[worker.stream.fd] = worker
        self.epoll.register(worker.stream.fd, worker.events)

    def start(self) -> _thread.LockType:
        """Returns a lock that the thread holds until it has dropped its references to the queues."""
        functions, running = [self.run], self.running

        def run() -> None:
            functions.pop()()
            running.release()

        if running.acquire(False):
            try:
                _thread.start_new_thread(run, ())
            except RuntimeError:  # The workers then use the pool's queues.
                self.close()
                running.release()
        return running

    def hang_up(self) -> None:
        for worker in self.workers.values():
            worker.hang_up()

    def run(self) -> None:
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        try:
            while self.workers or not self.close_if_unused():
                self.step()
        except BaseException as error:  # noqa: BLE001
            warden.tell_user(f"a pool of process {os.getpid()} has failed: {error!r}")
            self.supervisor.fail(os.getpid(), repr(error))
            self.close()

    def close_if_unused(self) -> bool:
        with self.supervisor.lock:
            is_unused = not self.workers and not self.supervisor.expects_workers()
            if is_unused:
                self.close()
            return is_unused

    def close(self) -> None:
        with self.supervisor.lock:
            self.supervisor.broker = None
            for worker in list(self.workers.values()):
                self.disconnect(worker, False)
            for file in self.files:
                file.close()

    def disconnect(self, worker: Worker, is_replaced: bool) -> None:
        for workers in self.idle, self.delayed, self.in_transit:
            if worker in workers:
                workers.remove(worker)
        task = self.take_task(worker)
        if is_replaced and task and task.size >= MIN_TASK:
            warden.report_repetition(worker.pid)
        if is_replaced and task:
            self.repeats.append(task)
        with self.supervisor.lock:
            self.epoll.unregister(self.workers.pop(worker.stream.fd).stream.fd)
            worker.hang_up()
            worker.socket.close()
            if not is_replaced:
                self.release(worker)
            worker.is_replaced = is_replaced

    def release(self, worker: Worker) -> None:
        supervisor = self.supervisor
        if worker.is_exempt:
            warden.about_worker(worker.pid, warden.REVOKE)
        is_last = not self.workers and not supervisor.expects_workers()
        has_no_taker = self.repeats and (worker.owes_repeat or is_last)
        if has_no_taker and not supervisor.is_closed:
            supervisor.give_up(worker, "it has exited instead of repeating a task")
        supervisor.on_release(worker)

    def has_room(self) -> bool:
        sizes = (it.stream.bytes_in_transit() for it in self.in_transit)
        return not self.in_transit or sum(sizes) < MAX_IN_TRANSIT

    def update_events(self, worker: Worker) -> None:
        stream = worker.stream
        if stream.bytes_in_transit():
            self.in_transit.add(worker)
        else:
            self.in_transit.discard(worker)
        events = select.EPOLLOUT if stream.unsent else 0
        events |= 0 if worker in self.delayed else select.EPOLLIN
        if events != worker.events:
            worker.events = events
            self.epoll.modify(stream.fd, events)

    def step(self) -> None:
        if self.delayed and self.has_room():
            self.on_ready(self.delayed[0], False)
            return
        while self.idle and self.repeats and self.has_room():
            self.send(self.repeats.popleft())
        if self.wants_task != (bool(self.idle) and self.has_room()):
            self.wants_task = not self.wants_task
            if self.wants_task:
                self.epoll.register(self.reader, select.EPOLLIN)
            else:
                self.epoll.unregister(self.reader)
        timeout = -1 if self.workers else RECHECK_SECONDS
        ready = [(self.workers.get(fd), it) for fd, it in self.epoll.poll(timeout)]
        for worker, events in ready:
            if worker and worker.is_replaced is None:
                self.on_ready(worker, bool(events & select.EPOLLHUP))
            self.dispatch()

    def on_ready(self, worker: Worker, has_exited: bool) -> None:
        try:
            message = self.receive(worker, has_exited)
        except BlockingIOError:
            message = None
        except (EOFError, ConnectionError):
            message, has_exited = None, True
        if not message and has_exited:
            # Otherwise the replacement could start before the task is among the repeats.
            with self.supervisor.lock:
                self.disconnect(worker, self.supervisor.on_exit(worker))
            return
        self.update_events(worker)
        if message:
            self.serve(worker, message[0], message[1:])

    def receive(self, worker: Worker, has_exited: bool) -> memoryview | None:
        stream = worker.stream
        stream.flush()
        is_large = not stream.data and stream.next_size() > MAX_SMALL
        if is_large and not has_exited:
            if worker not in self.delayed:
                self.delayed.append(worker)
            if worker is not self.delayed[0] or not self.has_room():
                return None
        if worker in self.delayed:
            self.delayed.remove(worker)
        return stream.receive()

    def dispatch(self) -> None:
        """Ordinary workers compete for the lock."""
        if self.repeats or not self.idle or self.delayed or not self.has_room():
            return
        lock = self.pool.tasks._rlock
        if not self.has_task.poll(0) or not lock.acquire(True, LOCK_SECONDS):
            return
        try:
            if not self.has_task.poll(0):
                return
            stream = Stream(self.reader.fileno())
            enlarge_pipe(stream.fd, stream.next_size())
            task = Kept(stream.receive())
            self.pool.on_task_taken()
        except EOFError:
            self.disconnect(self.idle[0], False)
            return
        finally:
            lock.release()
        self.send(task)

    def send(self, task: Kept) -> None:
        worker = self.idle.popleft()
        if worker.is_exempt and not self.policy.ignores_effects:
            worker.is_exempt = False
            warden.about_worker(worker.pid, warden.WATCH)
        worker.stream.send(task.load())
        self.update_events(worker)
        self.keep(worker, task)

    def keep(self, worker: Worker, task: Kept) -> None:
        worker.task, worker.owes_repeat = task, False
        if task.file or self.kept + task.size > MAX_KEPT:
            task.move_to_file()
        else:
            self.kept += task.size

    def take_task(self, worker: Worker) -> Kept | None:
        task, worker.task = worker.task, None
        if task and task.data is not None:
            self.kept -= task.size
        return task

    def serve(self, worker: Worker, flags: int, payload: memoryview) -> None:
        if not worker.has_started:
            worker.has_started = True
            self.supervisor.on_ready(worker)
        if flags & protocol.WITHDRAWS and worker in self.idle:
            self.idle.remove(worker)
            worker.stream.send(memoryview(b""))
        if flags & protocol.HAS_TASK:
            self.keep(worker, Kept(payload))
        if flags & protocol.HAS_RESULT:
            self.take_task(worker)
            worker.idle_losses = 0
        if flags & protocol.WANTS_TASK:
            self.idle.append(worker)
            self.dispatch()
        if flags & protocol.HAS_RESULT:
            self.deliver(payload)
        if flags & (protocol.IS_LAST | protocol.SYNCS):
            # It waits for this, so that its later results do not overtake the earlier ones.
            worker.stream.send(memoryview(b""))
        if flags & protocol.IS_LAST:
            self.disconnect(worker, False)

    def deliver(self, result: memoryview) -> None:
        """A pool that is ending may never read again, or leave the lock taken."""
        lock, supervisor = self.pool.results._wlock, self.supervisor
        while not lock.acquire(True, RECHECK_SECONDS):
            self.is_blocked = True
            if supervisor.is_closed:
                return
        try:
            self.is_blocked = False
            stream = Stream(self.writer.fileno())
            enlarge_pipe(stream.fd, len(result))
            stream.send(result)
            while stream.unsent and (
                self.has_space.poll(RECHECK_SECONDS * 1000)
                or not supervisor.is_closed
                or self.pool.reads_last_results()
            ):
                stream.flush()
        finally:
            lock.release()
