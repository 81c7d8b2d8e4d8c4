"""Compares a program's outcome with that of its native run."""

import re
from collections import Counter

MAX_LINES = 8
# How the lines of mosrun's notices begin. The second continues a notice.
NOTICES = "mosrun: ", "It cannot resume at home: "


def comparable(program, outcome, name, has_loss):
    lines = outcome.outputs[name]
    if name == "stderr":
        # The indented lines are the frames of tracebacks.
        lines = [it for it in lines if it and not it.startswith((*NOTICES, " "))]
    return Counter(program.normalize(lines, has_loss))


def differences(program, native, other):
    """Returns a line for each. The order of an output's lines does not matter."""
    found = []
    if other.status != native.status:
        found.append(f"status {other.status}, natively {native.status}")
    names = native.outputs.keys() | other.outputs.keys()
    return found + output_differences(program, native, other, names)


def lost_names(outcome):
    text = "\n".join(outcome.outputs["stderr"])
    pattern = (
        r"mosrun: (?:process \d+|\d+(?: more)? processes) \((.*?)\) (?:was|were) lost"
    )
    return [name for it in re.findall(pattern, text) for name in it.split(", ")]


def forbidden_notices(program, outcome):
    return [
        f"forbidden: {line}"
        for line in outcome.outputs["stderr"]
        if any(it in line for it in program.forbidden_notices)
    ]


def lasting_damage(program, native, other):
    """Returns the differences that not even a reported loss excuses."""
    names = [f"file {it}" for it in program.required_files(lost_names(other))]
    found = output_differences(program, native, other, names)
    found += [
        f"stdout: wrong result {it[:200]!r}"
        for it in other.outputs["stdout"]
        if program.is_result(it) and it not in native.outputs["stdout"]
    ][:MAX_LINES]
    if second := other.second:
        names = [it for it in native.outputs if it.startswith("file ")]
        changed = output_differences(program, native, second, names)
        changed += [f"status {second.status}"] * (second.status != 0)
        found += [f"after a second run, {it}" for it in changed]
    return found


def output_differences(program, native, other, names):
    found = []
    for name in sorted(names):
        if name not in native.outputs or name not in other.outputs:
            found.append(f"{name}: {'missing' if name in native.outputs else 'extra'}")
            continue
        expected = comparable(program, native, name, other.has_loss)
        actual = comparable(program, other, name, other.has_loss)
        changed = [
            f"{name}: {line[:200]!r} {actual[line]} times, natively {expected[line]}"
            for line in sorted(expected | actual)
            if actual[line] != expected[line]
            and not (
                other.has_loss
                and actual[line] > expected[line] > 0
                and program.may_repeat(line)
            )
        ]
        found += changed[:MAX_LINES]
        if len(changed) > MAX_LINES:
            found.append(f"{name}: {len(changed) - MAX_LINES} more lines differ")
    return found


def has_reported_loss(program, native, outcome):
    """Whether it has failed with a message after a loss.

    A program that ends with a nonzero status natively, too, may lack output but have none
    that is wrong.
    """
    if not (outcome.has_loss and outcome.status and outcome.outputs["stderr"]):
        return False
    # What cannot continue without a stopped server waits for it.
    if program.failure == "pause" or program.must_finish(lost_names(outcome)):
        return False
    stdout = outcome.outputs["stdout"]
    if outcome.status != native.status or program.last_line not in stdout:
        return True
    expected = comparable(program, native, "stdout", True)
    extra = comparable(program, outcome, "stdout", True) - expected
    return all(it in expected and program.may_repeat(it) for it in extra)
