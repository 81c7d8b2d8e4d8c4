"""The shell commands of a case. They write the file "out"."""

import shlex

SMALL_ROWS, LARGE_ROWS, LIMITED_ROWS = 12, 6_000, 40_000
# The options of gcc, and the pass that stops at the gate.
COMPILATIONS = {
    "cc1-pipe": ("-pipe -c main.c", "cc1"),
    "cc1": ("-S main.c", "cc1"),
    "as": ("-c main.c", "as"),
    "ld": ("-nostdlib -e main main.c", "ld"),
}
# The file "one" has one item, and "two" has two. The command does not get them.
WRAPPERS = {
    "timeout": "timeout 1000 {}",
    "time": "/usr/bin/time -o /dev/null {}",
    "env": "env NAME=value {}",
    "nice": "nice {}",
    "xargs": "xargs -a one -I ITEM {}",
    "xargs-P": "xargs -a two -P 2 -I ITEM {}",
    "parallel": "parallel --will-cite -q -j 2 -N 0 -a two {}",
    "shell": "sh wrap.sh {}",
    "terminal": "tool terminal {}",
}
FILES = {
    "one": "1\n",
    "two": "1\n2\n",
    "wrap.sh": 'set -e\n"$@"\n:\n',
    "main.c": "int main(void) { return 0; }\n",
}
# CMD is the command, and SUM prints a checksum. MAKE_SHELL stands for make's $(shell ...).
FORMS = {
    "file": ["CMD >out"],
    "option": ["CMD"],
    "append": ["echo head >out", "CMD >>out", "echo tail >>out"],
    "stdout": ["CMD", ": >out"],
    "first": ["CMD | SUM >out"],
    "middle": ["seq 5 | CMD | SUM >out"],
    "last": ["seq 5 | CMD >out"],
    "stderr": ["CMD 2>&1 >/dev/null | SUM >out"],
    "tee": ["CMD | tee out >/dev/null"],
    "assignment": ['rows=$(CMD) && echo "$rows" >out'],
    "argument": ["printf '%s\\n' `CMD` >out"],
    "words": ["for row in $(CMD); do echo $row; done >out"],
    "document": ["{ cat >out <<END\n$(CMD)\nEND\n}"],
    "lines": ["CMD | while read row; do echo $row; done >out"],
    "path": ["cat <(CMD) >out"],
    "input": ["cat < <(CMD) >out"],
    "output": ["{ CMD; } > >(cat >out) && wait $!"],
    "reader": ["{ seq 5; } > >(CMD >out) && wait $!"],
    "fifo": [
        "rm -f .fifo",
        "mkfifo .fifo",
        "{ CMD >.fifo & cat .fifo >out && wait $!; }",
    ],
    "function": ["printf '%s\\n' MAKE_SHELL(CMD) >out"],
}
CONTEXTS = {
    "plain": "{}",
    "loop": "for round in 1 2; do {}; done",
    "subshell": "({})",
    "function": "step() {{ {}; }}; step",
    "background": "{{ {}; }} & wait $!",
    "checked": "{{ {}; }} || exit 3",
    "piped": "{{ {}; echo end; }} | cat",
    "captured": 'echo "$(set -e; {})"',
    "timed": "TIMEFORMAT=timed; time {{ {}; }}",
}


def tool(c):
    count = LARGE_ROWS if c.size == "large" else SMALL_ROWS
    # A write that fails ends the tool, so it passes the gate first.
    count, moment = (LIMITED_ROWS, "first") if c.has_limit else (count, c.moment)
    place = "mos" if c.remote == "mos" else "server"
    place = "home" if c.remote in ("parents", "builder", "reader") else place
    words = [f"tool rows a {count} -g {moment} -p {place}"]
    words += ["-c"] * c.reads_input + ["-e"] * (c.form == "stderr")
    return " ".join(words + ["-o out"] * (c.form == "option"))


def command(c):
    text = f"gcc -o out {COMPILATIONS[c.command][0]}" if c.is_gcc else tool(c)
    for wrapper in c.wrappers:
        # An outer xargs would replace the inner one's word.
        text = WRAPPERS[wrapper].replace("ITEM", f"I{len(text)}I").format(text)
    return f"tool remote {text}" if c.remote in ("wrappers", "parents") else text


def shell(c):
    return c.shell + " -o pipefail" * (c.pipefail == "yes")


def statements(c):
    """Returns commands that must run in this order, each only if the last has succeeded."""
    checksum = "sort | cksum" if c.has_two_tools else "cksum"
    lines = [
        it.replace("SUM", checksum).replace("CMD", command(c))
        for it in FORMS["option" if c.is_gcc else c.form]
    ]
    chain = " && ".join(lines)
    if c.retry == "until":
        lines = [f"until {chain}; do :; done"]
    elif c.retry == "or":
        lines = [f"{{ {chain}; }} || {{ {chain}; }}"]
    elif c.retry == "apart":
        lines = [f"until {shell(c)} -c {shlex.quote(chain)}; do :; done"]
    else:
        # "set -e" ignores a failure before "&&".
        lines = [f"{{ {it}; }} || exit" if " && " in it else it for it in lines]
    if c.context == "plain":
        return lines
    # It also ignores any before "||".
    return [
        CONTEXTS[c.context].format(
            (" && " if c.context == "checked" else "; ").join(lines)
        )
    ]
