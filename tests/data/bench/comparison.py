"""Usage: comparison.py BENCH-DIRECTORY. Gives compare.py runs with known figures."""

import contextlib
import importlib
import io
import random
import sys
import unittest
from unittest import mock

sys.path.insert(0, sys.argv.pop())
compare, verdicts = map(importlib.import_module, ["compare", "verdicts"])
Verdict = verdicts.Verdict
USUAL = dict.fromkeys([*verdicts.FIGURES, "remote-cpu", "remote-processes"], 1000)


def rounds(previous, new, exceptions=None):
    """The arguments return the unusual figures of a round. Takes as many as are needed."""
    comparison = verdicts.Comparison(exceptions)
    while comparison.needs_round():
        index = len(comparison.new)
        comparison.previous.append(USUAL | previous(index))
        comparison.new.append(USUAL | new(index))
    return comparison


def judge(name, previous, new, exceptions=None):
    """The lists of values are repeated. Returns the verdict and the number of rounds."""
    sides = [lambda n, it=it: {name: it[n % len(it)]} for it in (previous, new)]
    comparison = rounds(*sides, exceptions)
    return comparison.verdict(name), len(comparison.new)


class Verdicts(unittest.TestCase):
    def test_every_figure_may_rise_by_a_fifth_and_no_more(self):
        for name in verdicts.FIGURES:
            self.assertEqual(judge(name, [1000], [300]), (Verdict.PASSED, 3))
            self.assertEqual(judge(name, [1000], [1090]), (Verdict.PASSED, 3))
            self.assertEqual(judge(name, [1000], [1190]), (Verdict.PASSED, 9))
            self.assertEqual(judge(name, [1000], [1210]), (Verdict.WORSE, 9))
            self.assertEqual(judge(name, [1000], [5000]), (Verdict.WORSE, 5))

    def test_one_odd_run_decides_nothing(self):
        self.assertEqual(judge("seconds", [5], [50, 5, 5]), (Verdict.PASSED, 3))
        self.assertEqual(judge("seconds", [1, 5, 5], [5]), (Verdict.PASSED, 3))
        self.assertEqual(judge("seconds", [5], [5] + [7] * 8)[0], Verdict.WORSE)
        self.assertEqual(judge("seconds", [50] + [5] * 8, [7])[0], Verdict.WORSE)

    def test_a_slow_period_gets_further_rounds(self):
        self.assertEqual(judge("seconds", [5], [7, 7] + [5] * 7), (Verdict.PASSED, 4))

    def test_few_rounds_must_all_agree(self):
        comparison = verdicts.Comparison()
        comparison.previous = [USUAL | {"sent": it} for it in (10, 10, 30)]
        comparison.new = [USUAL | {"sent": it} for it in (29, 31, 31)]
        self.assertEqual(comparison.verdict("sent"), Verdict.NOISY)
        self.assertFalse(comparison.may_end_early())

    def test_tiny_values_have_a_floor(self):
        self.assertEqual(judge("points", [0], [9]), (Verdict.PASSED, 3))
        self.assertEqual(judge("points", [0], [99])[0], Verdict.WORSE)
        self.assertEqual(judge("seconds", [0.02], [0.06]), (Verdict.PASSED, 3))

    def test_a_count_with_two_usual_values_is_only_reported(self):
        self.assertEqual(judge("sent", [10, 10, 30], [29, 29, 9])[0], Verdict.PASSED)
        values = [10, 10, 30, 10], [29, 29, 29, 9]
        self.assertEqual(judge("sent", *values)[0], Verdict.NOISY)

    def test_a_count_may_follow_the_remote_work_but_the_time_may_not(self):
        def verdict(name, value, placement):
            new = {name: value, "placement": placement}
            return rounds(lambda _: {"placement": 0.3}, lambda _: new).verdict(name)

        self.assertEqual(verdict("requests", 2000, 0.6), Verdict.PASSED)
        self.assertEqual(verdict("requests", 2500, 0.6), Verdict.WORSE)
        self.assertEqual(verdict("requests", 1000, 0.1), Verdict.PASSED)
        self.assertEqual(verdict("seconds", 2000, 0.6), Verdict.WORSE)

    def test_timings_that_vary_by_a_fifth(self):
        generator = random.Random(1)

        def failures(factor):
            def side(mean):
                return lambda _: {"seconds": mean * generator.uniform(0.8, 1.2)}

            all_rounds = (rounds(side(10), side(10 * factor)) for _ in range(300))
            return sum(it.verdict("seconds") is Verdict.WORSE for it in all_rounds)

        self.assertEqual(failures(1), 0)
        self.assertGreater(failures(1.4), 285)

    def test_an_exception_has_a_release_a_limit_and_a_reason(self):
        text = (
            "# A comment.\n\nabc pool points 2 a result was lost\nold pool cpu 3 why\n"
        )
        found = verdicts.parse_exceptions(text, "abc", ["pool"])
        self.assertEqual(found, {("pool", "points"): (2, "a result was lost")})
        own = {"points": found["pool", "points"]}
        self.assertEqual(judge("points", [1000], [1500], own), (Verdict.EXCEPTED, 3))
        self.assertEqual(judge("points", [1000], [2100], own)[0], Verdict.WORSE)
        self.assertEqual(judge("cpu", [1000], [1500], own)[0], Verdict.WORSE)
        for line in (
            "pool cpu 2",
            "pol cpu 2 a",
            "pool cp 2 a",
            "pool cpu inf a",
            "pool cpu a b",
        ):
            with self.assertRaises(ValueError):
                verdicts.parse_exceptions(f"old {line}", "abc", ["pool"])

    def test_the_listed_exceptions_are_valid(self):
        verdicts.parse_exceptions(
            compare.EXCEPTIONS.read_text(), None, compare.PROGRAMS
        )


class Runner(unittest.TestCase):
    def run_main(self, new, *arguments):
        """Each run takes a minute. Returns whether it fails, its output and the order of the runs."""
        order = []

        def measure(build, *_):
            order.append("native" if build.is_native else build.directory)
            changes = new if order[-1] == "new" else {}
            return None if changes is None else USUAL | {"output": "right"} | changes

        with (
            mock.patch.object(compare, "measure", measure),
            mock.patch.object(compare.cluster, "CPUS", [0, 1]),
            mock.patch("time.monotonic", lambda: 60 * len(order)),
            mock.patch("os.geteuid", int),
            mock.patch("pathlib.Path.is_file", lambda _: True),
            mock.patch(
                "sys.argv", ["", "old/mos", "new/mos", "--programs", "pool", *arguments]
            ),
            contextlib.redirect_stdout(io.StringIO()) as output,
        ):
            return compare.main(), output.getvalue(), " ".join(order)

    def test_rounds_alternate(self):
        has_failed, _, order = self.run_main({})
        self.assertEqual((has_failed, order), (False, "native old new new old old new"))
        self.assertEqual(self.run_main({}, "--rounds", "1")[2], "native old new")

    def test_the_time_limit_ends_the_further_rounds_of_a_passing_program(self):
        has_failed, output, order = self.run_main({"points": 1190})
        self.assertEqual((has_failed, len(order.split())), (False, 11))
        self.assertIn("No time was left for further rounds of: pool", output)

    def test_every_program_gets_three_rounds_after_the_time_limit(self):
        has_failed, _, order = self.run_main({}, "--minutes", "1")
        self.assertEqual((has_failed, len(order.split())), (False, 7))

    def test_a_failing_program_gets_all_rounds_after_the_time_limit(self):
        has_failed, output, order = self.run_main({"points": 1300}, "--minutes", "1")
        self.assertEqual((has_failed, len(order.split())), (True, 19))
        self.assertNotIn("No time was left", output)

    def test_each_failure_is_named(self):
        for new, text in [
            (
                {"points": 9000},
                "pool points: WORSE: 9,000 (9,000 to 9,000) against 1,000",
            ),
            ({"output": "wrong"}, "'wrong' instead of 'right'"),
            ({"remote-processes": 0}, "only 0 processes ran remotely"),
            ({"requests": 0}, "shows no requests"),
            (None, "the new run has failed"),
        ]:
            has_failed, output, _ = self.run_main(new)
            self.assertTrue(has_failed)
            self.assertIn(text, output)


unittest.main()
