"""Decides from the rounds of two builds whether the new one is worse. No I/O.

Each run of the new build is compared with each run of the previous one. A figure is worse if it is
over a fifth higher in most of these pairs, and higher at all in nearly all of them. One slow run of
either build therefore decides nothing, and neither does a figure that varies widely in both.
"""

import itertools
import math
from enum import Enum
from typing import NamedTuple

TOLERANCE = 1.2
# A program gets further rounds while a figure has used up half of its tolerance.
MIN_ROUNDS, MAX_ROUNDS = 3, 9
SUSPICIOUS = 0.5
# A worse figure is higher in more pairs than chance explains, by this many standard deviations of the
# Mann-Whitney statistic. That is 85% of the pairs of nine rounds, and all those of up to five.
DEVIATIONS = 2.5
# Noise does not explain a figure that exceeds its limit by this factor in every pair of these rounds.
CERTAIN, CERTAIN_ROUNDS = 1.5, 5


class Figure(NamedTuple):
    heading: str
    # A difference up to this is ignored.
    floor: float
    # It rises with the part of the job that runs remotely.
    follows_placement: bool = False


FIGURES = {
    "seconds": Figure("seconds", 0.2),
    "cpu": Figure("CPU s", 0.2),
    "home-cpu": Figure("mos at home, CPU s", 0.2, True),
    "requests": Figure("requests", 50, True),
    "points": Figure("points", 20, True),
    "sent": Figure("MB sent", 1, True),
    "received": Figure("MB received", 1, True),
    "memory": Figure("home MB", 10),
}


class Verdict(Enum):
    PASSED = "passed"
    EXCEPTED = "an exception"
    NOISY = "too noisy to tell"
    WORSE = "WORSE"


class AcceptedCost(NamedTuple):
    factor: float
    reason: str


def parse_exceptions(text, release, programs):
    """Returns the accepted costs since `release`, by program and figure. Checks all lines."""
    found = {}
    for line in text.splitlines():
        if not line.strip() or line.startswith("#"):
            continue
        try:
            since, program, figure, factor, reason = line.split(maxsplit=4)
            cost = AcceptedCost(float(factor), reason)
        except ValueError:
            raise ValueError(
                f"not RELEASE PROGRAM FIGURE FACTOR REASON: {line}"
            ) from None
        if program not in programs or figure not in FIGURES:
            raise ValueError(f"unknown program or figure: {line}")
        if not TOLERANCE < cost.factor < float("inf"):
            raise ValueError(
                f"the factor must be finite and exceed {TOLERANCE}: {line}"
            )
        if since == release:
            found[program, figure] = cost
    return found


class Comparison:
    """The runs of one program. A run maps each figure to its value.

    If mos chooses the placement, a run also has `placement`, the remote share of its work. A build that
    runs more remotely may count proportionally more. One that runs less need not count less, because
    a part of each count is for the start.
    """

    def __init__(self, exceptions=None):
        self.previous, self.new = [], []
        self.exceptions = exceptions or {}

    def share_above(self, name, factor, floors=1):
        """The share of the pairs in which the new value exceeds this multiple of the previous one."""
        figure, count = FIGURES[name], 0
        for previous, new in itertools.product(self.previous, self.new):
            expected = previous[name]
            if figure.follows_placement and previous.get("placement"):
                expected *= max(1, new["placement"] / previous["placement"])
            count += new[name] > max(
                factor * expected, expected + floors * figure.floor
            )
        return count / (len(self.previous) * len(self.new))

    def limit(self, name):
        return self.exceptions[name].factor if name in self.exceptions else TOLERANCE

    def verdict(self, name):
        if self.share_above(name, TOLERANCE) <= 0.5:
            return Verdict.PASSED
        if self.share_above(name, self.limit(name)) <= 0.5:
            return Verdict.EXCEPTED if name in self.exceptions else Verdict.PASSED
        rounds = len(self.new)
        needed = min(1, 0.5 + DEVIATIONS * math.sqrt((2 * rounds + 1) / 12) / rounds)
        is_consistent = self.share_above(name, 1, floors=0) >= needed
        return Verdict.WORSE if is_consistent else Verdict.NOISY

    def is_suspicious(self, name):
        factor = self.limit(name) - (1 - SUSPICIOUS) * (TOLERANCE - 1)
        return self.share_above(name, factor, floors=SUSPICIOUS) > 0.5

    def is_certain(self, name):
        factor = CERTAIN * self.limit(name)
        return self.share_above(name, factor, floors=2 * CERTAIN) == 1

    def may_end_early(self):
        """In few rounds, chance can make a figure worse, or hide that it is."""
        return len(self.new) >= MIN_ROUNDS and all(
            self.verdict(it) in (Verdict.PASSED, Verdict.EXCEPTED) for it in FIGURES
        )

    def needs_round(self, max_rounds=MAX_ROUNDS):
        rounds = len(self.new)
        if rounds >= max_rounds or rounds < MIN_ROUNDS:
            return rounds < max_rounds
        if rounds >= CERTAIN_ROUNDS and any(map(self.is_certain, FIGURES)):
            return False
        return any(map(self.is_suspicious, FIGURES))
