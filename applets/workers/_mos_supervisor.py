"""Starts the workers of a process pool, and decides what follows when one is lost.

Most pools start their workers unaided, and fail after a loss. loky, and any pool under --retry-tasks,
replaces a lost worker itself, so the new one has its own name and identity. The broker gives it the lost
task. See docs/internals/tasks.md.
"""

from __future__ import annotations

import _thread
import os
from collections import deque
from contextlib import suppress
from signal import SIGKILL
from time import sleep

import _mos_growth as growth
import _mos_warden as warden
from _mos_adapter import Adapter, has_green_threads, sibling
from _mos_broker import Broker, Worker
from _mos_process import hook, starting
from _mos_snapshot import Arguments, Environment, Source, StartState, spawn_with
from _mos_tasks import Policy, replaces_workers
from _mos_template import Template, TemplateEndedError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

    Start = Callable[[Any], object]

MAX_LOSSES, MAX_IDLE_LOSSES = 3, 10
EXIT_SECONDS = 2
REMEDY = "see --retry-tasks in mosrun(1)"


class WorkerLostError(RuntimeError):
    pass


def kill_all(processes: list[Any]) -> None:
    for process in processes:
        if process.exitcode is None:
            with suppress(ProcessLookupError):
                os.kill(process.pid, SIGKILL)


class Supervisor:
    def __init__(self, pool: Adapter, size: int) -> None:
        self.pool, self.lock = pool, _thread.RLock()
        self.growth = growth.of_processes(size)
        # Its first worker shows the start method, and whether workers can be replaced.
        self.method = ""
        self.policy: Policy | None = None
        # For each worker that the library would have started by now, what it would have got.
        self.delayed: deque[StartState] = deque()
        self.broker: Broker | None = None
        # Held by the thread of the last broker.
        self.thread = _thread.allocate_lock()
        # How many of its first workers the pool has started. Those after resume() are late.
        self.started, self.is_running = 0, False
        # How many workers it has started in all, with replacements.
        self.launches = 0
        self.source: Source | None = None
        # Gives a late worker what the first ones have inherited through a fork.
        self.template: Template | None = None
        # The replaceable workers that share each template. One that is forked later has its own.
        self.inheritors: dict[Template, set[Worker]] = {}
        # The lost workers that have no replacement yet.
        self.vacancies: deque[Worker] = deque()
        self.error: WorkerLostError | None = None
        self.is_closed = self.is_starting = False
        self.progress = warden.Progress()
        pool.tasks._mos_supervisor = self

    def start(self, process: Any, start: Start) -> None:
        """One thread at a time calls this. A spawn can take long, so it does not hold the lock."""
        with self.lock:
            if self.error:
                raise self.error
            if not self.method:
                self.prepare(process)
            lost = self.vacancies[0] if self.vacancies else None
            self.is_starting = True
        try:
            self.launch(process, start, lost)
        except Exception as error:
            if lost:
                raise self.give_up(lost, f"no new worker can be started: {error}")
            if isinstance(error, TemplateEndedError) and not self.is_closed:
                # Tasks may wait for each other, and so for the missing workers.
                raise self.abort(f"this pool cannot start its other workers: {error}")
            raise
        finally:
            self.is_starting = False
            if self.is_running:
                self.resume()

    def prepare(self, process: Any) -> None:
        pool = self.pool
        self.method = process._start_method or sibling(process, "").get_start_method()
        # A nested pool is part of a task, which a report would make unrepeatable.
        self.progress.is_wanted = len(process._identity) == 1
        if hook.repeats_tasks and replaces_workers(pool, self.method):
            self.policy = Policy(pool, self.method)
        if self.policy or self.growth.is_limited() or pool.has_transient_workers:
            self.source = Source(process, self.method)
        starts_late = self.growth.is_limited() or self.policy
        if starts_late and self.method == "fork" and pool.starts_at_once(self.method):
            with suppress(OSError):
                self.template = None if has_green_threads() else Template()
            if self.template:
                self.inheritors[self.template] = set()
            else:
                self.growth.allowed = self.growth.size

    def launch(self, process: Any, start: Start, lost: Worker | None) -> None:
        is_first = not lost and self.started < self.growth.allowed
        state = self.give_state(process, lost, is_first)
        template = lost.template if lost else self.template if is_first else None
        is_late = bool(template) and self.is_running
        worker = self.connect(process, lost, template)
        template = worker.template if worker else template
        try:
            if template:
                template.start(process, start, is_late)
            else:
                with spawn_with(starting.data.get("mos_environment")):
                    start(process)
        finally:
            if worker:
                vars(process).pop("_mos_channel").close()
        if state and state.snapshot:  # The worker has yet to open these.
            process._mos_shared = state.snapshot.shared
        with self.lock:
            self.started += is_first
            self.launches += 1
            if self.error:  # The pool has failed meanwhile, and killed the others.
                kill_all([process])
            if lost and self.vacancies:
                self.forget_inheritor(self.vacancies.popleft())
            if worker and self.broker:
                worker.pid, worker.state, process._mos_worker = (
                    process.pid,
                    state,
                    worker,
                )
                if template:
                    self.inheritors.setdefault(template, set()).add(worker)
                self.broker.add(worker)
        if hook.repeats_tasks and not worker:
            # If it is lost, the warden then suggests --retry-tasks.
            warden.about_worker(process.pid, warden.REVOKE)

    def give_state(
        self, process: Any, lost: Worker | None, is_first: bool
    ) -> StartState | None:
        """A replacement gets the lost worker's, and a delayed worker what was saved for it.

        Any other gets the current one, which is saved only if the worker can be replaced.
        """
        with self.lock:
            state = lost.state if lost else None
            # If the library starts workers for tasks, a delayed one comes before a recycled one.
            is_due = is_first or not (lost or self.pool.starts_all(self.method))
            if is_due and self.delayed:
                state = self.delayed.popleft()
        if state:
            pool = self.pool
            is_recycled = lost and pool.recycles
            state.check_files(pool.starts_at_once(self.method) and not is_recycled)
            if self.method in ("spawn", "forkserver"):
                starting.data["mos_environment"] = state.environment
            else:
                process._mos_environment = state.environment
        elif self.policy and self.source:
            state = StartState(self.source, Environment(self.method))
        if state and state.snapshot:
            process._args = Arguments(process, state.snapshot)
        return state

    def delay(self, missing: int) -> None:
        """Call when the library would have this many more workers than the pool has."""
        environment = None
        while len(self.delayed) > max(missing, 0):
            self.delayed.pop()
        while len(self.delayed) < missing and self.source and not self.is_closed:
            environment = environment or self.current_environment()
            state = StartState(self.source, environment)
            self.delayed.append(state)
            can_wait = not state.snapshot or state.snapshot.can_wait
            if not can_wait and self.pool.starts_at_once(self.method):
                self.growth.allowed = self.growth.size
                return

    def current_environment(self) -> Environment:
        """Delayed workers share one for as long as it is unchanged."""
        current = Environment(self.method)
        last = self.delayed[-1].environment if self.delayed else current
        return last if vars(last) == vars(current) else current

    def forget_exited(self, remaining: int) -> None:
        with self.lock:
            if remaining + len(self.vacancies) < self.started:
                self.started = remaining
                # loky's workers exit when they are idle, and the delayed ones would have done so too.
                if self.pool.has_transient_workers:
                    self.delayed.clear()

    def connect(
        self, process: Any, lost: Worker | None, template: Template | None
    ) -> Worker | None:
        """Returns None for an ordinary worker, which uses the pool's queues."""
        if not self.policy:
            return None
        try:
            # Even an ordinary worker takes two fds, and the program needs some.
            lowest_free = os.dup(self.pool.tasks._reader.fileno())
            os.close(lowest_free)
            needed = 2 * max(self.growth.size - self.started - 1, 0)
            if not lost and lowest_free + needed > os.sysconf("SC_OPEN_MAX") * 3 // 4:
                return None
            if self.method == "fork" and not template:
                template = Template()
            self.broker = self.broker or Broker(self, self.policy)
            worker = Worker(process, lost, template)
        except OSError:
            if lost:
                raise
            return None
        process._mos_policy, process._mos_is_replacement = self.policy, bool(lost)
        starting.data["mos_is_watched"] = True
        return worker

    def resume(self) -> None:
        """Call once the first workers have been forked, which is safer without a thread."""
        with self.lock:
            self.is_running = True
            if self.broker:
                self.thread = self.broker.start()
            self.update_templates()

    def grow(self, fill: Callable[[], object]) -> None:
        """fill() starts the workers that are allowed by now."""
        try:
            fill()
        except WorkerLostError:
            raise
        except (OSError, RuntimeError) as error:
            if self.started >= self.growth.allowed:
                raise
            warden.tell_user(
                f"a pool of process {os.getpid()} cannot start all of its workers: {error}"
            )
            self.growth.size = self.growth.allowed = self.started
            self.delayed.clear()
            self.resume()

    def check_growth(self, finished: int, unfinished: int) -> None:
        if not self.growth.is_limited():
            self.growth.timeout = None
            return
        has_backlog = unfinished > self.growth.allowed
        # The program may wait for all initializers, or for all to close a pipe.
        if self.pool.has_initializer and not has_backlog:
            has_backlog = not finished
            if finished and (template := self.template):
                has_backlog = template.has_more_files(self.pool)
        self.growth.check(finished, has_backlog)

    def complete(self, fill: Callable[[], object]) -> None:
        """Call before an orderly end. Natively, each worker has run its startup code by then."""
        if self.pool.has_initializer or self.method in ("spawn", "forkserver"):
            while self.growth.is_limited():
                self.growth.check(0, True)
                sleep(0.05)
            if not self.is_closed:
                self.grow(fill)

    def expects_workers(self) -> bool:
        return self.is_starting or bool(self.vacancies)

    def forget_inheritor(self, worker: Worker) -> None:
        if worker.template in self.inheritors:
            self.inheritors[worker.template].discard(worker)
        worker.template = None

    def update_templates(self) -> None:
        for template, workers in list(self.inheritors.items()):
            has_delayed = template is self.template and self.started < self.growth.size
            if self.is_running and (self.is_closed or not (workers or has_delayed)):
                del self.inheritors[template]
                if template is self.template:
                    self.template = None
                template.release()
            elif not has_delayed:
                template.watch([it.pid for it in workers])

    def on_ready(self, worker: Worker) -> None:
        """A worker has run its startup code. The program may know when the last has closed a file."""
        with self.lock:
            template = worker.template
            if template not in self.inheritors:
                return
            is_last = all(it.has_started for it in self.inheritors[template])
        if is_last and self.pool.has_initializer:
            template.ask("close_unused_files")

    def on_exit(self, worker: Worker) -> bool:
        """The broker has read its last message. Returns whether it is to be replaced."""
        with self.lock:
            if not warden.about_worker(worker.pid):
                return False
            if self.is_closed:  # Nothing is missing.
                worker.task = None
                return True
            task, worker.idle_losses = worker.task, worker.idle_losses + 1
            if task:
                task.losses, worker.idle_losses = task.losses + 1, 0
            if task and task.losses >= MAX_LOSSES:
                why = f"its task was lost {MAX_LOSSES} times"
            elif worker.idle_losses >= MAX_IDLE_LOSSES:
                why = f"{MAX_IDLE_LOSSES} workers in a row were lost without a task"
            elif task and task.data is None and not task.file:
                why = "its task could not be stored in $TMPDIR or /var/tmp"
            else:
                self.vacancies.append(worker)
                return True
            self.give_up(worker, why)
            return False

    def on_release(self, worker: Worker) -> None:
        """The worker has ended, or uses the pool's queues from now on."""
        with self.lock:
            worker.state = None
            self.forget_inheritor(worker)
            self.update_templates()

    def is_replaced(self, process: Any) -> bool | None:
        """For a worker that has exited. Returns None if the broker has yet to read its last message.

        Raises WorkerLostError if the pool cannot continue. A worker that ends in any other way than by a
        loss is left to its pool.
        """
        worker = vars(process).get("_mos_worker")
        verdict: bool | None = worker.is_replaced if worker else False
        is_lost = process.exitcode in (None, -SIGKILL) and warden.was_lost(process.pid)
        with self.lock:
            if verdict is None and worker and self.broker:
                worker.hang_up()
                if self.is_closed:
                    verdict = warden.about_worker(process.pid)
                elif self.broker.is_blocked and not is_lost:
                    # It may have died with the lock that the broker needs.
                    verdict = False
            if is_lost and verdict is False:
                self.fail(process.pid, REMEDY)
        if self.error:
            raise self.error
        return verdict

    def check_workers(self) -> None:
        for process in self.pool.workers():
            if process.exitcode is not None:
                self.is_replaced(process)
        if self.error:  # The pool may have reaped all of its workers.
            raise self.error

    def give_up(self, worker: Worker, why: str) -> WorkerLostError:
        warden.tell_user(f"process {worker.pid} is not replaced: {why}")
        return self.fail(worker.pid, why)

    def fail(self, pid: int, why: str) -> WorkerLostError:
        """A lost worker may have held a lock or sent half a message, so the others cannot continue."""
        message = f"mos lost process {pid}, a worker of this pool, on a remote node"
        return self.abort(f"{message}; {why}")

    def abort(self, message: str) -> WorkerLostError:
        """Kills the workers, and returns the pool's first error."""
        with self.lock:
            self.error = self.error or WorkerLostError(message)
            kill_all(self.pool.workers())
            self.close()
            return self.error

    def close(self) -> None:
        """The pool starts no more workers, and may not read more results."""
        with self.lock:
            self.is_closed = self.is_running = True
            self.vacancies.clear()
            self.delayed.clear()
            self.growth.close()
            self.update_templates()

    def finish(self) -> None:
        """Call when the workers have ended. Afterwards the pool has no thread or fd of the hook."""
        self.progress.report()
        self.close()
        self.resume()
        vars(self.pool.tasks).pop("_mos_supervisor", None)
        with self.lock:
            if self.broker:
                self.broker.hang_up()
        if self.thread.acquire(True, EXIT_SECONDS):
            self.thread.release()
