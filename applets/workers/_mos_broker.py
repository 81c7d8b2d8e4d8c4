"""Passes tasks and results between a pool's queues and its replaceable workers.

Each worker has a socket of its own, so a lost one holds no lock and leaves no partial message in a queue.
The broker keeps a task until its result is complete. The pool sees a lost worker and its replacement as
one process.
"""

import _thread
import os
import select
import signal
import sys
from collections import deque
from contextlib import suppress

import _mos_retry as retry
import _mos_tasks  # noqa: F401 - Forked workers need it.
import _mos_warden as warden
from _mos_messages import (
    LARGE_PIPE,
    PATIENCE_MS,
    Stream,
    Task,
    enlarge_pipe,
    receive,
    write_message,
)
from _mos_template import Template, clone, close, private, sibling, start_clone

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

MAX_LOSSES, MAX_IDLE_LOSSES = 3, 10
# Tasks beyond this many bytes in all are kept in files.
MAX_KEPT = 64 << 20
# While this many bytes are in transit, tasks wait, and so do results that are not small.
MAX_IN_TRANSIT, MAX_SMALL = 32 << 20, 64 << 10
LOCK_SECONDS, REPLACEMENT_SECONDS, EXIT_SECONDS = 0.005, 0.02, 2
# The pickled None with which a pool ends a worker is shorter than this, and every task is longer.
MIN_TASK = 16
SIMPLE_TYPES = bool, bytes, float, int, str, type(None)
# The threads that are starting a worker.
starting: "set[int]" = set()


def is_starting() -> bool:
    return _thread.get_ident() in starting


def start_thread(function: "Callable[[], None]", util: "Any") -> None:
    """The thread may drop the last references to queues, so an exit must wait for their finalizers."""
    functions, running = [function], _thread.allocate_lock()
    running.acquire()
    # A negative priority runs after the workers have been joined.
    wait = util.Finalize(None, running.acquire, (True, EXIT_SECONDS), exitpriority=-1)

    def run() -> None:
        functions.pop()()
        wait.cancel()
        running.release()

    _thread.start_new_thread(run, ())


def inherited_state() -> object:
    return dict(os.environ), os.stat(".")[1:3], list(sys.path), list(sys.argv)


class Worker:
    """Stands in for the Popen of a pool's process. Its sentinel is not ready until it is released."""

    def __init__(
        self, process: "Any", prototype: "Any", channel: "Any", epoll: "Any"
    ) -> None:
        self.process, self.prototype, self.channel = process, prototype, channel
        self.popen, self.epoll = process._popen, epoll
        self.stream = Stream(channel.fileno())
        self.first_pid, self.sentinel = self.popen.pid, epoll.fileno()
        self.task: Task | None = None
        self.idle_losses, self.lock = 0, _thread.RLock()
        self.is_exempt = self.is_final = False
        # It has inherited the program's state from when the pool was made.
        self.needs_first_state = False

    def __getattr__(self, name: str) -> object:
        return getattr(self.popen, name)

    def visible(self, popen: "Any", code: "int | None") -> "int | None":
        is_hidden = (
            code == -signal.SIGKILL
            and not self.is_final
            and warden.about_worker(popen.pid)
        )
        return None if is_hidden or popen is not self.popen else code

    def poll(self) -> "int | None":
        popen = self.popen
        return self.visible(popen, popen.poll())

    def wait(self, timeout: "float | None" = None) -> "int | None":
        while True:
            popen = self.popen
            real = popen.wait(timeout)
            code = self.visible(popen, real)
            if code == real or timeout is not None:
                return code
            select.select([], [], [], REPLACEMENT_SECONDS)

    def reveal(self) -> None:
        """Makes the sentinel ready when the current process has exited."""
        with suppress(FileExistsError):
            self.epoll.register(self.popen.sentinel, select.EPOLLIN)

    def stop_replacing(self) -> None:
        """Call before ending the process. Its pid no longer changes."""
        with self.lock:
            self.is_final = True

    def terminate(self) -> None:
        self.stop_replacing()
        self.popen.terminate()

    def kill(self) -> None:
        self.stop_replacing()
        self.popen.kill()


class Broker:
    def __init__(self) -> None:
        self.lock = _thread.RLock()
        self.is_enabled = False
        # How many workers the pool has yet to start.
        self.unstarted = 0
        self.relay: Relay | None = None

    def enable(self) -> None:
        """Call once the first workers have been forked, which is safer without a thread."""
        with self.lock:
            self.is_enabled = True
            if self.relay:
                self.relay.wake()

    def check_fds(self, process: "Any") -> None:
        """Even an ordinary worker takes two fds, and the program needs some."""
        lowest_free = os.dup(process._args[0]._reader.fileno())
        os.close(lowest_free)
        if lowest_free + 2 * self.unstarted > os.sysconf("SC_OPEN_MAX") * 3 // 4:
            raise OSError("too many open files")

    def start(self, process: "Any", start: "Callable[[Any], object]") -> None:
        if not retry.is_supported(process):
            start(process)
            return
        with self.lock:
            self.unstarted = max(self.unstarted - 1, 0)
            try:
                self.check_fds(process)
                self.relay = self.relay or Relay(self, process)
                self.relay.add(process, start)
                return
            except OSError:
                if process._popen is not None or "_mos_channel" in vars(process):
                    raise
            finally:
                if self.is_enabled:
                    self.enable()
        # The fds or processes may suffice for an ordinary worker.
        start(process)


class Relay:
    """The state of a broker while it has workers. Only add() and wake() run outside its thread."""

    def __init__(self, broker: Broker, process: "Any") -> None:
        self.broker, self.policy = broker, retry.Policy(process)
        self.tasks, self.results = process._args[:2]
        self.connections = sibling(process, "connection")
        self.util = sibling(process, "util")
        # The pool may close its ends before the workers are done.
        self.reader = self.connections.Connection(os.dup(self.tasks._reader.fileno()))
        path = f"/proc/self/fd/{self.results._writer.fileno()}"
        self.writer = self.connections.Connection(
            os.open(path, os.O_WRONLY | os.O_NONBLOCK)
        )
        self.woken, self.waker = self.connections.Pipe(False)
        os.set_blocking(self.waker.fileno(), False)
        self.own = self.reader, self.writer, self.woken, self.waker
        private.update(self.own)
        self.poller, self.task_poller = select.poll(), select.poll()
        self.poller.register(self.woken, select.POLLIN)
        self.task_poller.register(self.reader, select.POLLIN)
        self.new: deque[Worker] = deque()
        self.by_fd: dict[int, Worker] = {}
        self.idle: deque[Worker] = deque()
        self.repeats: deque[Task] = deque()
        # The workers with a message in transit, and those whose result waits for that.
        self.in_transit: set[Worker] = set()
        self.delayed: deque[Worker] = deque()
        self.kept, self.is_running = 0, False
        self.state = inherited_state() if self.policy.starts_at_once else None
        process._mos_policy = self.policy
        # The program's state has changed since its first workers, if this is not its first relay.
        may_fork = self.policy.has_template and not broker.is_enabled
        self.template = Template(process) if may_fork else None
        self.is_late = broker.is_enabled

    def pipe(self) -> "tuple[Any, Any]":
        near, far = self.connections.Pipe()
        private.add(near)
        return near, far

    def add(self, process: "Any", start: "Callable[[Any], object]") -> None:
        process._mos_policy = self.policy
        prototype, epoll, (channel, far) = clone(process), select.epoll(), self.pipe()
        with far:
            process._mos_channel = far
            starting.add(_thread.get_ident())
            try:
                start(process)
            finally:
                starting.discard(_thread.get_ident())
        worker = Worker(process, prototype, channel, epoll)
        is_successor = self.policy.is_transient and self.broker.is_enabled
        worker.needs_first_state = self.policy.starts_at_once and not is_successor
        self.announce(worker)
        process._popen, process._sentinel = worker, worker.sentinel
        self.new.append(worker)

    def announce(self, worker: Worker) -> None:
        policy = self.policy
        worker.is_exempt = policy.starts_exempt or not policy.has_startup_code
        role = warden.EXEMPT if policy.starts_exempt else warden.NEW
        warden.about_worker(
            worker.popen.pid, role if worker.is_exempt else warden.REVOKE
        )

    def wake(self) -> None:
        try:
            if self.is_running:
                os.write(self.waker.fileno(), b".")
            else:
                start_thread(self.run, self.util)
                self.is_running = True
        except BlockingIOError:
            pass
        except RuntimeError:  # No thread can be started.
            self.close()

    def run(self) -> None:
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGPIPE])
        try:
            while self.has_workers():
                self.step()
        except BaseException as error:  # noqa: BLE001
            warden.tell_user(f"a pool of process {os.getpid()} has failed: {error!r}")
            for worker in set(self.by_fd.values()):
                worker.process._mos_failure = repr(error)
                worker.terminate()
            self.close()

    def has_workers(self) -> bool:
        while self.new:
            self.watch(self.new.popleft())
        if self.by_fd:
            return True
        with self.broker.lock:
            if not self.new:
                self.close()
        return bool(self.new)

    def close(self) -> None:
        with self.broker.lock:
            self.broker.relay = None
            while self.new:
                self.watch(self.new.popleft())
            for worker in set(self.by_fd.values()):
                self.release(worker)
            for connection in self.own:
                close(connection)
            if self.template:
                self.template.release()

    def watch(self, worker: Worker) -> None:
        for fd in worker.channel.fileno(), worker.popen.sentinel:
            self.by_fd[fd] = worker
            self.poller.register(fd, select.POLLIN)

    def disconnect(self, worker: Worker) -> None:
        if not worker.channel.closed:
            for fd in worker.channel.fileno(), worker.popen.sentinel:
                del self.by_fd[fd]
                self.poller.unregister(fd)
            close(worker.channel)
        for workers in self.idle, self.delayed, self.in_transit:
            if worker in workers:
                workers.remove(worker)
        worker.stream.unsent.clear()

    def has_room(self) -> bool:
        sizes = (it.stream.bytes_in_transit() for it in self.in_transit)
        return not self.in_transit or sum(sizes) < MAX_IN_TRANSIT

    def update_events(self, worker: Worker) -> None:
        stream = worker.stream
        if stream.bytes_in_transit():
            self.in_transit.add(worker)
        else:
            self.in_transit.discard(worker)
        events = select.POLLOUT if stream.unsent else 0
        reads = worker not in self.delayed
        self.poller.modify(stream.fd, events | select.POLLIN * reads)

    def release(self, worker: Worker) -> None:
        """From now on, the pool sees the process itself."""
        self.disconnect(worker)
        self.finish(worker)
        if worker.is_exempt:
            warden.about_worker(worker.popen.pid, warden.REVOKE)
        worker.is_final = True
        worker.process._sentinel = worker.popen.sentinel
        worker.process = worker.prototype = None
        worker.reveal()

    def step(self) -> None:
        if self.delayed and self.has_room():
            self.on_ready(self.delayed[0], False)
            return
        while self.idle and self.repeats and self.has_room():
            self.send(self.repeats.popleft())
        self.poller.register(self.reader, select.POLLIN)
        if not self.idle or not self.has_room():
            self.poller.unregister(self.reader)
        ready = [(*it, self.by_fd.get(it[0])) for it in self.poller.poll()]
        for fd, events, worker in ready:
            if fd == self.woken.fileno():
                os.read(fd, 4096)
            elif worker and not worker.channel.closed:
                has_exited = fd != worker.stream.fd or bool(events & select.POLLHUP)
                # A replacement may reuse the fds of a worker.
                if not self.on_ready(worker, has_exited):
                    break
            self.dispatch()

    def on_ready(self, worker: Worker, has_exited: bool) -> bool:
        """Returns False if the worker has exited, and has no message left."""
        try:
            message = self.receive(worker, has_exited)
        except BlockingIOError:
            message = None
        except (EOFError, ConnectionError):
            message, has_exited = None, True
        if not message and has_exited:
            with worker.lock:
                self.on_exit(worker)
            return False
        self.update_events(worker)
        if message:
            self.serve(worker, message)
        return True

    def receive(self, worker: Worker, has_exited: bool) -> "memoryview | None":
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
        """Workers that have been released compete for the lock."""
        if self.repeats or not self.idle or self.delayed or not self.has_room():
            return
        if not self.task_poller.poll(0):
            return
        if not self.tasks._rlock.acquire(True, LOCK_SECONDS):
            return
        try:
            if not self.task_poller.poll(0):
                return
            task = Task(receive(self.reader))
            if hasattr(self.tasks, "_sem"):
                self.tasks._sem.release()
        except EOFError:
            self.release(self.idle[0])
            return
        finally:
            self.tasks._rlock.release()
        if task.size > LARGE_PIPE:
            enlarge_pipe(self.reader.fileno())
        self.send(task)

    def send(self, task: Task) -> None:
        worker, data = self.idle.popleft(), task.load()
        if worker.is_exempt and self.policy.scope != retry.DESPITE_EFFECTS:
            worker.is_exempt = False
            request = warden.WATCH if self.policy.is_transient else warden.REVOKE
            warden.about_worker(worker.popen.pid, request)
        worker.task = task
        worker.stream.send(data)
        self.update_events(worker)
        if self.kept + task.size > MAX_KEPT:
            task.move_to_file()
        else:
            self.kept += task.size

    def take_task(self, worker: Worker) -> "Task | None":
        task, worker.task = worker.task, None
        if task and task.data is not None:
            self.kept -= task.size
        return task

    def finish(self, worker: Worker) -> None:
        task = self.take_task(worker)
        if task:
            task.close()

    def serve(self, worker: Worker, message: memoryview) -> None:
        flags = message[0]
        if flags & retry.WITHDRAWS and worker in self.idle:
            self.idle.remove(worker)
            worker.stream.send(memoryview(b""))
        if flags & retry.HAS_RESULT:
            self.finish(worker)
            worker.idle_losses = 0
        if flags & retry.WANTS_TASK:
            self.idle.append(worker)
            self.dispatch()
        if flags & retry.HAS_RESULT:
            self.deliver(worker, message[1:])
        if flags & retry.IS_LAST:
            # Its later results must not overtake this one.
            os.set_blocking(worker.stream.fd, True)
            worker.stream.send(memoryview(b""))
            self.release(worker)

    def deliver(self, worker: Worker, result: memoryview) -> None:
        """A pool that has ended its workers may never read again, or leave the lock taken."""
        while not self.results._wlock.acquire(True, PATIENCE_MS / 1000):
            if worker.is_final:
                return
            self.reveal_exits()
        try:
            if len(result) > LARGE_PIPE:
                enlarge_pipe(self.writer.fileno())
            write_message(self.writer.fileno(), result, lambda: worker.is_final)
        finally:
            self.results._wlock.release()

    def reveal_exits(self) -> None:
        """The holder of the lock may be among them. Only the pool can end the wait."""
        for worker in {*self.by_fd.values(), *self.new.copy()}:
            if worker.poll() is not None:
                worker.reveal()

    def on_exit(self, worker: Worker) -> None:
        pid, task = worker.popen.pid, worker.task
        if worker.is_final or not warden.about_worker(pid):
            if self.repeats and not task and pid != worker.first_pid:
                # No other worker may ever ask for that task.
                self.give_up(worker, "it has exited instead of repeating a task")
            self.release(worker)
            return
        self.disconnect(worker)
        worker.popen.wait()
        if task:
            task.losses += 1
        else:
            worker.idle_losses += 1
        try:
            obstacle = self.obstacle(worker)
            if not obstacle:
                # A worker that the pool forks meanwhile would keep the new channel open.
                with self.broker.lock:
                    self.replace(worker)
        except Exception as error:  # noqa: BLE001
            obstacle = f"no new worker can be started: {error}"
        if obstacle:
            self.give_up(worker, obstacle)
            self.release(worker)
        elif task:
            self.take_task(worker)
            self.repeats.append(task)
            if task.size >= MIN_TASK:
                warden.about_worker(pid, warden.REPEATED)
                warden.tell_user(f"repeating the task of process {pid}")

    def give_up(self, worker: Worker, why: str) -> None:
        """Makes the pool fail once the worker is released."""
        warden.tell_user(f"process {worker.popen.pid} is not replaced: {why}")
        worker.process._mos_failure = why

    def obstacle(self, worker: Worker) -> "str | None":
        task = worker.task
        if task and task.losses >= MAX_LOSSES:
            return f"its task was lost {MAX_LOSSES} times"
        if worker.idle_losses >= MAX_IDLE_LOSSES:
            return f"{MAX_IDLE_LOSSES} workers in a row were lost without a task"
        if task and task.data is None and not task.file:
            return "its task could not be stored in $TMPDIR or /var/tmp"
        if worker.needs_first_state and not self.template:
            is_constant = all(
                type(it) in SIMPLE_TYPES for it in worker.prototype._args[3]
            )
            if self.is_late or not is_constant or self.state != inherited_state():
                return "a new worker might inherit other data; use mosrun --retry-tasks"
        return None

    def replace(self, worker: Worker) -> None:
        channel, far = self.pipe()
        worker.prototype._mos_first_pid = worker.first_pid
        starting.add(_thread.get_ident())
        with far:
            try:
                if self.template and worker.needs_first_state:
                    popen = self.template.start(worker.prototype, far)
                else:
                    popen = start_clone(worker.prototype, _mos_channel=far)
            finally:
                starting.discard(_thread.get_ident())
        worker.popen, worker.channel = popen, channel
        worker.stream = Stream(channel.fileno())
        self.announce(worker)
        self.watch(worker)
