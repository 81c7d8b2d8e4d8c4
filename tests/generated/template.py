"""Expands the template of a program.

The lines "@if EXPRESSION", "@elif EXPRESSION", "@else" and "@end" select other lines, and
"@ TEXT" is a comment. "{{EXPRESSION}}" is replaced by its value. Expressions are Python.
"""

import re


def expand(text, names):
    def value(expression):
        return eval(expression, dict(names))

    lines = []
    # For each open @if: whether the current branch is selected, and whether any has been.
    branches = []
    for line in text.splitlines():
        word, _, rest = line.strip().partition(" ")
        if word in ("@if", "@elif", "@else"):
            was_selected = word != "@if" and branches.pop()[1]
            is_selected = not was_selected and (word == "@else" or bool(value(rest)))
            branches.append((is_selected, was_selected or is_selected))
        elif word == "@end":
            branches.pop()
        elif word != "@" and all(it for it, _ in branches):
            lines.append(re.sub(r"{{(.+?)}}", lambda it: str(value(it[1])), line))
    assert not branches, "an @if lacks its @end"
    return "\n".join(lines) + "\n"
