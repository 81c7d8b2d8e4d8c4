"""Compares a program's outcome with that of its native run."""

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
    for name in sorted(native.outputs.keys() | other.outputs.keys()):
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
    stdout = outcome.outputs["stdout"]
    if outcome.status != native.status or program.last_line not in stdout:
        return True
    expected = comparable(program, native, "stdout", True)
    extra = comparable(program, outcome, "stdout", True) - expected
    return all(it in expected and program.may_repeat(it) for it in extra)
