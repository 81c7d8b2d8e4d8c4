"""The files and commands of a build. Its target "sum" depends on "out" and "other"."""

import re
import shlex

from . import commands


def other_recipe(c):
    if c.sibling == "home":
        return "cp two other"
    return "tool rows b 12 -o other -g middle -p server"


def recipe_lines(c):
    lines = commands.statements(c)
    if c.recipe == "file":
        return [f"{commands.shell(c)} -e recipe.sh"]
    if c.recipe in ("lines", "oneshell"):
        return lines
    return ["; ".join(["set -e", *lines] if c.recipe == "errexit" else [*lines, ":"])]


def makefiles(c):
    def escape(line):
        return re.sub(r"MAKE_SHELL\((.*?)\)", r"$(shell \1)", line.replace("$", "$$"))

    head = ["SHELL = bash"] * (c.shell == "bash")
    flags = "-o pipefail " * (c.pipefail == "yes") + "-e " * (c.recipe == "oneshell")
    head += [f".SHELLFLAGS = {flags}-c"] * bool(flags)
    head += [".ONESHELL:"] * (c.recipe == "oneshell")
    head += [f".{c.special}:" + " out" * (c.special == "IGNORE")] * (
        c.special != "none"
    )
    prefix = c.prefix.replace("none", "")
    rule = ["out: main.c", *(f"\t{prefix}{escape(it)}" for it in recipe_lines(c))]
    files = {"Makefile": [*head, "sum: out other", "\tsort out other | cksum >sum"]}
    files["Makefile"] += ["other:", f"\t{other_recipe(c)}"]
    if c.recursive == "yes":
        files["Makefile"] += ["out: main.c", "\t$(MAKE) -f inner.mk"]
        files["inner.mk"] = head + rule
    else:
        files["Makefile"] += rule
    return files


def ninja_files(c):
    (line,) = recipe_lines(c)
    if c.shell == "bash" and c.recipe != "file":
        line = f"{commands.shell(c)} -c {shlex.quote(line)}"
    lines = ["rule run", "  command = $line"]
    for edge, text in [
        ("out: run main.c", line.replace("$", "$$")),
        ("other: run", other_recipe(c)),
        ("sum: run out other", "sort out other | cksum >sum"),
    ]:
        lines += [f"build {edge}", f"  line = {text}"]
    return {"build.ninja": lines}


def files(c):
    found = makefiles(c) if c.driver == "make" else ninja_files(c)
    if c.recipe == "file":
        found["recipe.sh"] = commands.statements(c)
    return found


def command(c):
    words = ["tool", "remote"] * (c.remote == "builder") + [c.driver]
    words += [f"-j{c.jobs}"] * (c.jobs != "default")
    if c.driver == "ninja":
        words += ["-k0"] * (c.errors == "-k")
    else:
        words += [c.errors] * (c.errors != "stop") + ["--no-print-directory"]
    line, reader = shlex.join(words), "tool remote " * (c.remote == "reader") + "tee"
    return {
        "mosrun": words,
        "pipeline": [c.shell, "-c", f"{line} 2>&1 | {reader} .log"],
        "twice": [c.shell, "-c", f"{line} >.log 2>&1 || {line} >.log 2>&1"],
        "timeout": ["timeout", "1000", *words],
    }[c.caller]


def preparation(c):
    """Returns a command that runs natively first, or None."""
    if c.target == "new":
        return None
    change = "rm out" if c.target == "removed" else "touch -d yesterday out"
    return ["sh", "-ec", f"{c.driver}; rm other sum; {change}"]
