"""Runs a program natively and under mos, and judges the result."""

from dataclasses import dataclass, field

import comparison

# The native runs that must agree before a difference is blamed on mos.
NATIVE_RUNS = 3
HANG, DIFFERENCE, GENERATOR = "hangs", "differs", "is a fault of the generator"
NOTICE = "has a forbidden notice"
TAIL_LINES = 12


@dataclass
class Verdict:
    # None, HANG, DIFFERENCE, NOTICE or GENERATOR.
    fault: "str | None" = None
    details: list = field(default_factory=list)
    was_remote: bool = False
    has_loss: bool = False
    has_survived: bool = False


def describe(outcome):
    lines = [f"still running: {it}" for it in outcome.processes]
    names = ["stderr"] if outcome.status is not None else ["stdout", "stderr"]
    for name in names:
        lines += [f"{name}> {it}" for it in outcome.outputs[name][-TAIL_LINES:]]
    return lines


def has_expected_status(program, native):
    return native.status is not None and program.status in (None, native.status)


def check_native(cluster, program, native, runs, timeout):
    """Returns a verdict on the generator, from the first native outcome and further runs."""
    if not has_expected_status(program, native):
        problem = "hangs" if native.status is None else f"has status {native.status}"
        return Verdict(GENERATOR, [f"the native run {problem}", *describe(native)])
    for _ in range(runs - 1):
        again = cluster.run(program, True, timeout)
        if found := comparison.differences(program, native, again):
            details = ["two native runs disagree", *found, *describe(again)]
            return Verdict(GENERATOR, details)
    return Verdict()


def judge_native(cluster, program, timeout, runs):
    native = cluster.run(program, True, timeout)
    return check_native(cluster, program, native, runs, timeout)


def judge(cluster, program, timeout, native_runs=NATIVE_RUNS):
    native = cluster.run(program, True, timeout)
    if not has_expected_status(program, native):
        return check_native(cluster, program, native, 1, timeout)
    outcome = cluster.run(program, False, timeout)
    verdict = Verdict(was_remote=outcome.was_remote, has_loss=outcome.has_loss)
    found = comparison.differences(program, native, outcome)
    if outcome.status is None:
        verdict.fault, verdict.details = HANG, describe(outcome)
    elif damage := comparison.lasting_damage(program, native, outcome):
        verdict.fault, verdict.details = DIFFERENCE, damage + describe(outcome)
    elif not found:
        verdict.has_survived = outcome.has_loss
    elif not comparison.has_reported_loss(program, native, outcome):
        verdict.fault, verdict.details = DIFFERENCE, found + describe(outcome)
    else:
        verdict.details = [it for it in outcome.outputs["stderr"] if "mosrun: " in it]
    if not verdict.fault and (
        notices := comparison.forbidden_notices(program, outcome)
    ):
        verdict.fault, verdict.details = NOTICE, notices
    if not verdict.fault:
        return verdict
    verdict.details.insert(0, f"{'a' if outcome.has_loss else 'no'} server was lost")
    own = check_native(cluster, program, native, native_runs, timeout)
    return own if own.fault else verdict
