"""Fails if a new build of mos is over a fifth worse than the previous release, in time or in a count.

Each program runs once natively, and then in alternating rounds under mosrun --workers with both builds,
each time on a new cluster. A program gets more rounds only while one of its figures looks worse. It
also fails if its outputs differ, or if the new build runs too little of it remotely.

Prints a Markdown table of medians. Needs root, two idle CPUs, and a Python with pandas and scikit-learn
that all users can run. Times include logging each request. Home's memory is the sampled PSS of the job
and of mos.
"""

import argparse
import os
import signal
import statistics
import sys
import time
from pathlib import Path

import cluster
import programs
from programs import PROGRAMS
from results import number
from run import measure
from verdicts import FIGURES, MAX_ROUNDS, Comparison, Verdict, parse_exceptions

EXCEPTIONS = Path(__file__).with_name("exceptions.txt")


class Failure(Exception):
    """A program has not run correctly."""


class Trial:
    """One program's part of the comparison."""

    def __init__(self, name, options, exceptions):
        self.name, self.options = name, options
        own = {
            figure: it
            for (program, figure), it in exceptions.items()
            if program == name
        }
        self.comparison = Comparison(own)
        self.native, self.failure, self.round_seconds = None, None, 0

    def run(self, side):
        options = self.options
        show_progress(
            options, f"round {len(self.comparison.new) + 1}: {self.name}, {side}"
        )
        mos = options.previous if side == "previous" else options.new
        build = argparse.Namespace(
            directory=str(mos.parent),
            logs=None,
            scale=options.scale,
            is_native=side == "native",
        )
        link = options.link or PROGRAMS[self.name].link
        run = measure(build, self.name, link, programs.__file__)
        if run is None:
            raise Failure(f"the {side} run has failed")
        if options.verbose:
            print(self.name, side, run, file=sys.stderr)
        return run

    def check(self, side, run):
        program = PROGRAMS[self.name]
        if run["output"] != self.native["output"]:
            outputs = f"{run['output']!r} instead of {self.native['output']!r}"
            raise Failure(f"the {side} build has printed {outputs}")
        if side == "new" and run["remote-processes"] < program.min_remote:
            raise Failure(f"only {run['remote-processes']} processes ran remotely")
        has_points = run["points"] or "--survive" not in program.options
        if run["remote-processes"] and not (run["requests"] and has_points):
            raise Failure(f"the log of the {side} build shows no requests or no points")

    def add_round(self):
        self.native = self.native or self.run("native")
        began, runs = time.monotonic(), {}
        for side in ["previous", "new"][:: (-1) ** len(self.comparison.new)]:
            runs[side] = self.run(side)
            self.check(side, runs[side])
        self.comparison.previous.append(runs["previous"])
        self.comparison.new.append(runs["new"])
        self.round_seconds = time.monotonic() - began

    def needs_round(self):
        return not self.failure and self.comparison.needs_round(self.options.rounds)

    def print_rows(self):
        sides = {
            "native": [self.native] if self.native else [],
            "previous": self.comparison.previous,
            "new": self.comparison.new,
        }
        for side, runs in sides.items():
            if runs:
                cells = [median(runs, it) for it in ["remote-cpu", *FIGURES]]
                print("|", " | ".join([self.name, side, str(len(runs)), *cells]), "|")

    def findings(self):
        """Yields a line for each figure that has not simply passed, and whether that is an error."""
        comparison = self.comparison
        if self.failure:
            yield f"{self.name}: FAILED: {self.failure}", True
            return
        for name in FIGURES:
            verdict = comparison.verdict(name)
            if verdict is not Verdict.PASSED:
                new, previous = (
                    spread(it, name) for it in (comparison.new, comparison.previous)
                )
                text = f"{self.name} {name}: {verdict.value}: {new} against {previous}"
                if verdict is Verdict.EXCEPTED:
                    text += f": {comparison.exceptions[name].reason}"
                yield text, verdict is Verdict.WORSE


def median(runs, name):
    return number(round(statistics.median(it[name] for it in runs), 2))


def spread(runs, name):
    values = [it[name] for it in runs]
    return f"{median(runs, name)} ({number(min(values))} to {number(max(values))})"


def show_progress(options, text):
    """Replaces the last line of a terminal. An empty text clears it."""
    if sys.stderr.isatty():
        minutes, seconds = divmod(int(time.monotonic() - options.began), 60)
        line = text and f"[{minutes}:{seconds:02}] {text} "
        print(f"\r\x1b[K{line}", end="", file=sys.stderr, flush=True)


def run_rounds(trials, deadline):
    """Takes the programs in turn, so that a slow period of the machine affects one round of each."""

    def is_due(trial):
        has_time = time.monotonic() + trial.round_seconds < deadline
        return trial.needs_round() and (
            has_time or not trial.comparison.may_end_early()
        )

    while any(map(is_due, trials)):
        for trial in filter(is_due, trials):
            try:
                trial.add_round()
            except Failure as failure:
                trial.failure = failure


def parse_arguments():
    parser = argparse.ArgumentParser(
        description=__doc__,
        epilog=f"Programs: {', '.join(PROGRAMS)}.\nFigures: {', '.join(FIGURES)}.",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("previous", type=Path, help="the mos binary of the last release")
    add("new", type=Path, help="the mos binary to check")
    add("--programs", nargs="+", choices=PROGRAMS, default=PROGRAMS, metavar="NAME")
    add(
        "--rounds", type=int, default=MAX_ROUNDS, help="at most this many (%(default)s)"
    )
    add(
        "--minutes",
        type=float,
        default=12,
        help="after this time, repeat only what a verdict needs (%(default)s)",
    )
    add(
        "--release",
        help=f"apply the lines of {EXCEPTIONS.name} for this previous release",
    )
    add("--link", choices=cluster.LINKS, help="instead of each program's own")
    add("--scale", type=float, default=1, help="multiply the number of tasks")
    add("--verbose", action="store_true", help="print the figures of each run")
    options = parser.parse_args()
    for mos in options.previous, options.new:
        if mos.name != "mos" or not mos.is_file():
            parser.error(f"{mos} is not a file named mos")
    if min(options.rounds, options.minutes, options.scale) <= 0:
        parser.error("numbers must be positive")
    if os.geteuid() != 0 or len(cluster.CPUS) < 2:
        parser.error("needs root and two CPUs")
    try:
        return options, parse_exceptions(
            EXCEPTIONS.read_text(), options.release, PROGRAMS
        )
    except ValueError as error:
        parser.error(f"{EXCEPTIONS}: {error}")


def main():
    options, exceptions = parse_arguments()
    os.umask(0o022)
    for ending in signal.SIGHUP, signal.SIGINT, signal.SIGTERM:
        signal.signal(ending, lambda ending, _: sys.exit(128 + ending))
    options.began = time.monotonic()
    trials = [Trial(it, options, exceptions) for it in dict.fromkeys(options.programs)]
    run_rounds(trials, options.began + 60 * options.minutes)
    show_progress(options, "")

    headings = ["program", "build", "runs", "remote CPU s"]
    headings += [it.heading for it in FIGURES.values()]
    print("|", " | ".join(headings), "|\n" + "|---" * len(headings) + "|")
    for trial in trials:
        trial.print_rows()
    findings = [it for trial in trials for it in trial.findings()]
    print("", *(text for text, _ in findings), sep="\n")
    if unfinished := [it.name for it in trials if it.needs_round()]:
        print("No time was left for further rounds of:", *unfinished)
    has_failed = any(is_error for _, is_error in findings)
    minutes = (time.monotonic() - options.began) / 60
    print(f"{'FAILED' if has_failed else 'Passed'} after {minutes:.1f} minutes.")
    return has_failed


if __name__ == "__main__":
    sys.exit(main())
