"""The dimensions of the scripts and builds, and the combinations that are excluded.

Any change here changes the programs of a seed; see docs/testing.md.
"""

from types import SimpleNamespace

from space import Space

WRAPPERS = {
    "timeout": 14,
    "time": 6,
    "env": 3,
    "nice": 3,
    "xargs": 6,
    "xargs-P": 6,
    "parallel": 1.5,
    "shell": 6,
    "terminal": 6,
}
DIMENSIONS = {
    "driver": {"script": 52, "make": 36, "ninja": 12},
    "shell": {"sh": 45, "bash": 55},
    # See program.Program. "quota" is RLIMIT_FSIZE, and "full" a full filesystem.
    "failure": {
        "none": 3,
        "kill": 84,
        "pause": 1,
        "hang": 1,
        "outage": 1.5,
        "cut": 0.5,
        "quota": 9,
        "full": 9,
    },
    # The command that passes the gate: the tool, or gcc with the pass that is named.
    "command": {
        "tool": 88,
        "cc1-pipe": 3,
        "cc1": 3,
        "as": 3,
        "ld": 3,
    },
    # How its output gets into a file; see FORMS.
    "form": {
        "file": 16,
        "option": 16,
        "append": 8,
        "stdout": 6,
        "first": 14,
        "middle": 5,
        "last": 5,
        "stderr": 3,
        "tee": 3,
        "assignment": 8,
        "argument": 4,
        "words": 3,
        "document": 3,
        "lines": 3,
        "path": 5,
        "input": 4,
        "output": 3,
        "reader": 3,
        "fifo": 3,
        "function": 4,
    },
    "wrapper": {"none": 42, **WRAPPERS},
    "outer": {"none": 130, **WRAPPERS},
    # "apart" retries the commands in a shell of their own.
    "retry": {"none": 76, "until": 8, "or": 6, "apart": 10},
    "context": {
        "plain": 48,
        "loop": 8,
        "subshell": 7,
        "function": 6,
        "background": 9,
        "checked": 6,
        "piped": 7,
        "captured": 4,
        "timed": 8,
    },
    "pipefail": {"no": 60, "yes": 40},
    # The build. A recipe is one line with or without "set -e", a line for each
    # command, a script in a file, or all lines under .ONESHELL.
    "recipe": {"errexit": 25, "unchecked": 20, "lines": 35, "file": 10, "oneshell": 10},
    "prefix": {"none": 65, "@": 15, "-": 20},
    "errors": {"stop": 55, "-k": 37, "-i": 8},
    "jobs": {"default": 50, "1": 15, "3": 35},
    "special": {"none": 72, "DELETE_ON_ERROR": 16, "IGNORE": 5, "SILENT": 7},
    "recursive": {"no": 75, "yes": 25},
    # An earlier build has left the target out of date, or it has been removed since.
    "target": {"new": 60, "old": 25, "removed": 15},
    # Whether the recipe of another target is lost, too.
    "sibling": {"home": 80, "lost": 20},
    # What runs the build: mosrun, a pipeline, a script that tries it twice, or timeout.
    "caller": {"mosrun": 64, "pipeline": 14, "twice": 16, "timeout": 6},
    # What runs on the server: the command, also its wrappers, only those, only make or
    # ninja, only the reader of their output, the whole job, or whatever mos places there.
    "remote": {
        "command": 66,
        "wrappers": 14,
        "parents": 8,
        "builder": 6,
        "reader": 10,
        "job": 8,
        "mos": 4,
    },
    "mode": {
        "plain": 28,
        "workers": 22,
        "no-survive": 14,
        "b": 10,
        "L": 8,
        "survive": 10,
        "both": 8,
    },
    "home": {"large": 85, "small": 15},
    "moment": {"middle": 58, "first": 16, "last": 16, "closed": 10},
    "size": {"small": 80, "large": 20},
    # Where the job's standard output goes.
    "stdout": {"pipe": 65, "file": 20, "terminal": 15},
}
# The shell does not check the status of the command that writes, or of one that reads.
UNCHECKED_FORMS = set(DIMENSIONS["form"]) - {"file", "option", "append", "stdout"}
BASH_FORMS = "path", "input", "output", "reader"
BUILD_DIMENSIONS = "recipe", "errors", "jobs", "target", "sibling", "caller"
MAKE_DIMENSIONS = "prefix", "special", "recursive"


def with_traits(values):
    c = SimpleNamespace(**vars(values))
    c.is_build = c.driver != "script"
    c.is_gcc = c.command != "tool"
    c.has_limit = c.failure in ("quota", "full")
    c.wrappers = [it for it in (c.wrapper, c.outer) if it != "none"]
    c.has_two_tools = bool({"xargs-P", "parallel"} & set(c.wrappers))
    c.reads_input = c.form in ("middle", "last", "reader")
    return c


def is_unusual(c, names):
    return any(getattr(c, it) != next(iter(DIMENSIONS[it])) for it in names)


def meaningless(c):
    """Yields why there is no such script."""
    if not c.is_build and is_unusual(c, BUILD_DIMENSIONS):
        yield "only a build has recipes"
    if c.driver != "make" and (is_unusual(c, MAKE_DIMENSIONS) or c.form == "function"):
        yield "only make has this"
    if c.driver == "ninja" and (c.errors == "-i" or c.recipe in ("lines", "oneshell")):
        yield "ninja does not have this"
    needs_bash = c.form in BASH_FORMS or c.context == "timed" or c.pipefail == "yes"
    if needs_bash and c.shell != "bash":
        yield "only bash has this"
    if c.is_build and c.form in ("stdout", "document"):
        yield "a recipe writes its target, and has only one line"
    if c.form == "function" and (c.retry != "none" or c.recipe == "file"):
        yield "make expands $(shell ...) once, and only in the makefile"
    if c.outer != "none" and c.wrapper == "none":
        yield "an outer wrapper needs an inner one"
    if c.remote in ("wrappers", "parents") and not (c.wrappers or c.is_gcc):
        yield "the command has no such parent"
    if c.remote == "builder" and not c.is_build:
        yield "only a build has this process"
    if c.remote == "reader" and c.caller != "pipeline":
        yield "only a pipeline has this process"
    if (
        c.remote in ("wrappers", "parents", "builder", "job")
        and "parallel" in c.wrappers
    ):
        yield "GNU parallel needs ten CPU seconds to start on a server"
    if c.form == "lines" and c.size == "large":
        yield "a shell on a server would ask home for each byte"
    if c.remote == "mos" and c.mode in ("plain", "L", "survive"):
        yield "mos places short commands only under -b"
    if c.is_gcc and (c.form != "file" or c.has_limit or c.size != "small"):
        yield "gcc writes a small file, which an option names"
    if c.is_gcc and (
        c.remote in ("parents", "builder", "reader", "mos") or c.moment != "middle"
    ):
        yield "the pass moves itself, and has one moment"
    if c.reads_input and ("parallel" in c.wrappers or c.has_two_tools):
        yield "the tools would not get the input, or would share it"
    if c.form == "stderr" and (c.has_limit or "parallel" in c.wrappers):
        yield "its messages would be among the rows"
    if c.has_limit and (c.size != "small" or c.moment != "middle"):
        yield "the limit determines the size and the moment"


def undefined(c):
    """Yields why a native run would depend on scheduling, or what mos does not promise."""
    if c.has_two_tools and (c.form == "option" or c.is_gcc or c.has_limit):
        yield "two commands would compete for one file"
    if c.has_two_tools and c.form == "function":
        yield "make would echo the rows in the order of their arrival"
    if "terminal" in c.wrappers and c.has_two_tools and c.size == "large":
        yield "a large write to a terminal is not atomic"
    if c.wrapper == "terminal" and c.outer == "xargs-P":
        yield "two copies from terminals can split each other's rows"
    if c.has_limit and (c.is_build or c.retry in ("until", "apart")):
        yield "a limit makes each attempt fail, and a build keeps the target natively"
    if c.has_limit and c.form not in ("file", "option", "append", "last"):
        yield "the tool must be the one that meets the limit"
    if c.has_limit and "terminal" in c.wrappers:
        yield "the tool may or may not notice that its terminal is closed"
    if c.retry != "none" and c.form in ("stdout", "fifo", "output"):
        yield "the output of the first attempt would remain, or arrive late"
    if c.retry == "apart" and c.form == "document":
        yield "bash would print the lines of the killed command"
    # A command at home goes on while the loss is being noticed.
    may_be_closed = c.remote == "builder" or (
        c.remote == "job" and c.moment == "closed"
    )
    if c.is_build and c.form == "append" and may_be_closed:
        yield "a lost build's target is found only while it is open; see docs/outages.md"
    is_executed = c.shell == "sh" and c.retry == "none" and not c.is_build
    if is_executed and c.context == "captured" and c.form in ("file", "append"):
        yield "the script ignores the status of a command that does not write to its pipe"
    if c.recipe in ("unchecked", "lines") and c.context != "plain":
        yield "such a context needs set -e"
    if c.recipe == "unchecked" and c.form in ("fifo", "output", "reader"):
        yield "such a form needs set -e"


def conflicts(values):
    c = with_traits(values)
    yield from meaningless(c)
    yield from undefined(c)


SPACE = Space(DIMENSIONS, conflicts)
