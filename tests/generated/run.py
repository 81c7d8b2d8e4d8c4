"""Generates programs, and compares each under mos with its native run.

A program that fails is shrunk, and printed with the command that replays it.
"""

import argparse
import os
import queue
import secrets
import shlex
import shutil
import signal
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import contextmanager
from pathlib import Path

import isolation
import pools
import scripts
import trial
from cluster import Cluster, ClusterError, playground_settings
from program import LOSSES

# A family has a space.Space in SPACE, and two functions of a case and the options: program()
# returns a program.Program, and missing() names a tool that it lacks. It may have
# build_tools(directory), which fills a directory in the programs' PATH.
FAMILIES = {"pools": pools, "scripts": scripts}
# While a hang is shrunk, the limit is this part of --timeout.
SHRINKING_SHARE = 1 / 10
# A share is checked only among this many programs or more.
MIN_SAMPLE = 20


def parse_options():
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--mos", default="target/debug/mos", metavar="BINARY", help="[%(default)s]")
    add("--python", default="/usr/bin/python3", help="runs the programs [%(default)s]")
    add("--family", choices=FAMILIES, default="pools", help="[%(default)s]")
    add("--seed", type=int, default=secrets.randbelow(10**9), help="[a new one]")
    add("--count", type=int, default=100, help="number of programs [%(default)s]")
    add("--first", type=int, default=0, help="index of the first program [0]")
    add("--only", default="", metavar="'NAME=VALUE,... ...'", help="draw only these")
    add("--case", metavar="'NAME=VALUE ...'", help="run this program instead")
    add("--repeat", type=int, default=1, help="runs of each program, to find a race")
    jobs = len(os.sched_getaffinity(0)) + 2
    add("--jobs", type=int, default=jobs, help="programs at once [%(default)s]")
    add("--timeout", type=float, default=300, help="seconds until a hang [%(default)s]")
    add("--shrink", type=int, default=10, metavar="N", help="shrink N failures [10]")
    add("--no-shrink", dest="shrink", action="store_const", const=0)
    add("--native", type=int, metavar="RUNS", help="only compare native runs")
    add("--verbose", action="store_true", help="print a line for each program")
    add("--print", action="store_true", help="print the programs, and run nothing")
    add("--dimensions", action="store_true", help="list the dimensions and weights")
    options = parser.parse_args()
    options.generator = FAMILIES[options.family]
    try:
        options.cases = choose_cases(options.generator.SPACE, options)
    except ValueError as error:
        parser.error(str(error))
    for name in () if options.print or options.dimensions else ("mos", "python"):
        path = shutil.which(getattr(options, name))
        if not path:
            parser.error(f"cannot execute {getattr(options, name)}; see --{name}")
        setattr(options, name, os.path.abspath(path))
    return options


def choose_cases(space, options):
    """Returns pairs of an index and a case."""
    if options.case is not None:
        return [(0, space.parse(options.case))] * options.repeat
    choices = space.parse_choices(options.only)
    indexes = range(options.first, options.first + options.count)
    return [
        (it, space.draw(options.seed, it, choices)) for it in indexes
    ] * options.repeat


def listing(program):
    name, script = next(iter(program.files.items()))
    words = [*program.launcher, "mosrun", *program.options, *program.command]
    command = shlex.join(words)
    command += " >stdout" if program.has_output_file else ""
    return f"# {name}\n{script}\n# {command}"


class Runner:
    def __init__(self, options, top):
        self.options, self.space = options, options.generator.SPACE
        self.clusters = [Cluster(options.mos, top, it) for it in range(options.jobs)]
        if hasattr(options.generator, "build_tools"):
            self.clusters[0].tools.mkdir()
            options.generator.build_tools(self.clusters[0].tools)
        self.idle = queue.SimpleQueue()
        for cluster in self.clusters:
            self.idle.put(cluster)
        self.threads = ThreadPoolExecutor(options.jobs)
        self.is_closed = False

    def close(self):
        self.is_closed = True
        for cluster in self.clusters:
            cluster.interrupt()
        self.threads.shutdown(cancel_futures=True)
        for cluster in self.clusters:
            cluster.stop()

    @contextmanager
    def cluster(self):
        if self.is_closed:
            raise ClusterError("interrupted")
        cluster = self.idle.get()
        try:
            yield cluster
        finally:
            self.idle.put(cluster)

    def program(self, case):
        return self.options.generator.program(case, self.options)

    def judge(self, case, timeout, native_runs=trial.NATIVE_RUNS):
        with self.cluster() as cluster:
            program = self.program(case)
            if self.options.native:
                return trial.judge_native(
                    cluster, program, timeout, self.options.native
                )
            return trial.judge(cluster, program, timeout, native_runs)

    def timed(self, index, case):
        start = time.monotonic()
        verdict = self.judge(case, self.options.timeout)
        return index, case, verdict, time.monotonic() - start

    def run_all(self):
        """Returns the index, case and verdict of each program, in their order."""
        # This order starts the slow programs first, and saves restarts of playgrounds.
        cases = sorted(
            self.options.cases,
            key=lambda it: playground_settings(self.program(it[1])),
            reverse=True,
        )
        futures = [self.threads.submit(self.timed, *it) for it in cases]
        results, failed = [], 0
        for future in as_completed(futures):
            index, case, verdict, seconds = future.result()
            results.append((index, case, verdict))
            failed += bool(verdict.fault)
            show_progress("")
            if verdict.fault or self.options.verbose:
                events = ["remote", "loss", "survived"]
                count = verdict.was_remote + verdict.has_loss + verdict.has_survived
                notes = ", ".join([f"{seconds:.1f} s", *events[:count]])
                result = f"program {index} {verdict.fault or 'passes'} ({notes})"
                print(f"{result}: {self.space.show(case)}")
                for line in verdict.details[:4]:
                    print(f"    {line}")
            show_progress(f"{len(results)} of {len(futures)} programs, {failed} failed")
        show_progress("")
        return sorted(results, key=lambda it: it[0])

    def shrink(self, index, case, verdict):
        timeout, fault = self.options.timeout, verdict.fault
        limit = timeout * SHRINKING_SHARE if fault == trial.HANG else timeout
        runs = trial.NATIVE_RUNS if fault == trial.GENERATOR else 1
        small = self.space.shrink(
            case, lambda it: self.judge(it, limit, runs).fault == fault
        )
        # The shorter limit, or a race, may have misled the search.
        if small != case and (again := self.judge(small, timeout)).fault:
            return index, small, again
        return index, case, verdict

    def report(self, failures):
        """Shrinks the first failures, and prints each resulting program once."""
        count, shown = self.options.shrink, []
        futures = [self.threads.submit(self.shrink, *it) for it in failures[:count]]
        for number, failure in enumerate(failures):
            if number < count:
                show_progress(f"shrinking failure {number + 1} of {len(futures)}")
                failure = futures[number].result()
                show_progress("")
            index, case, verdict = failure
            if case in shown:
                print(f"\n== program {index} is the same as {self.space.show(case)}")
                continue
            shown.append(case)
            print(f"\n== program {index} {verdict.fault}")
            if number < count or len(failures) == 1:
                print(listing(self.program(case)), end="\n\n")
            print(*verdict.details, sep="\n")
            print("replay:", self.replay_command(case))

    def replay_command(self, case):
        options = self.options
        words = ["python3", "-B", sys.argv[0], "--family", options.family]
        words += ["--mos", options.mos, "--python", options.python]
        words += ["--native", str(options.native)] if options.native else []
        return shlex.join([*words, "--case", self.space.show(case)])


def show_progress(text):
    if sys.stderr.isatty():
        print(f"\r\033[K{text}", end="", file=sys.stderr, flush=True)


def count_events(runner, results):
    """Returns whether enough programs have run remotely, had a loss, and survived it."""
    verdicts = [verdict for *_, verdict in results]
    remote = sum(it.was_remote for it in verdicts)
    losses = sum(it.has_loss for it in verdicts)
    survivors = sum(it.has_survived for it in verdicts)
    failures = [runner.program(case).failure for _, case, _ in results]
    planned = sum(it in LOSSES for it in failures)
    print(f"{remote} ran remotely, {losses} lost a server, {survivors} survived that")
    if runner.options.only or runner.options.case is not None:
        return True
    # Each limit is far below the usual share, so that chance cannot reach it.
    shares = [
        ("ran remotely", remote, len(results), 0.4),
        ("lost a server", losses, planned, 0.4),
        ("survived a loss", survivors, losses, 0.1),
    ]
    is_enough = True
    for event, count, total, least in shares:
        if total >= MIN_SAMPLE and count < least * total:
            print(f"too few programs {event}: {count} of {total}")
            is_enough = False
    return is_enough


def missing(case, options):
    family = options.generator
    if family.program(case, options).needs_isolation and not isolation.is_available():
        return isolation.NEEDS
    return family.missing(case, options)


def skip_unsupported(options):
    needs = [missing(case, options) for _, case in options.cases]
    options.cases = [it for it, need in zip(options.cases, needs) if not need]
    for need in sorted(set(needs) - {None}):
        print(f"SKIPPED {needs.count(need)} programs: need {need}")
    if any(needs) and os.environ.get("MOS_NO_SKIP") == "1":
        sys.exit("run.py: MOS_NO_SKIP forbids skipping")


def run(options):
    start = time.monotonic()
    if options.case is None:
        print(f"seed {options.seed}")
    skip_unsupported(options)
    with tempfile.TemporaryDirectory(prefix="mos-gen-") as top:
        runner = Runner(options, Path(top).resolve())
        try:
            results = runner.run_all()
            seconds = time.monotonic() - start
            failures = [it for it in results if it[2].fault]
            runner.report(failures)
        finally:
            runner.close()
    print(f"\n{len(results)} programs in {seconds:.0f} s")
    is_enough = options.native or count_events(runner, results)
    print(f"{len(results) - len(failures)} passed, {len(failures)} failed")
    return int(bool(failures) or not is_enough)


def main():
    options = parse_options()
    family = options.generator
    sys.stdout.reconfigure(line_buffering=True)
    if options.dimensions:
        for name, weights in family.SPACE.dimensions.items():
            print(f"{name:12}", *(f"{it}:{weight}" for it, weight in weights.items()))
    elif options.print:
        for index, case in options.cases:
            print(f"# program {index}: {family.SPACE.show(case)}")
            print(listing(family.program(case, options)), end="\n\n")
    else:
        for number in signal.SIGHUP, signal.SIGTERM:
            signal.signal(number, signal.default_int_handler)
        try:
            sys.exit(run(options))
        except ClusterError as error:
            sys.exit(f"run.py: {error}")
        except KeyboardInterrupt:
            sys.exit(128 + signal.SIGINT)


if __name__ == "__main__":
    main()
