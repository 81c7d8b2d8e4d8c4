"""Usage: snapshot.py JSON DIRECTORY [SNAPSHOT]

Prints the snapshot of a library interface, or its differences from SNAPSHOT as compare.py does.
A snapshot lists the facts of compare.py, indented below their module or type, for which "§" stands.
The traits of a type share a line.
"""

import re
import sys
from pathlib import Path

from compare import TYPES, Interface, print_differences

# The path up to the first name in camel case, or else its modules.
OWNER = re.compile(r"(\w+::)*?[A-Z]\w*[a-z]\w*|[\w:]+(?=::)|\w+")
TYPE_NAME = re.compile(rf"\S+: (?:{'|'.join(TYPES)}) ([\w:]+)")
STD_PATH = re.compile(r"\b(?:std|core|alloc)::(\w+::)(?:[a-z_]+::)*")
IMPL, AND = "§: impl ", " + "


def portable_facts(interface):
    """The facts without details of the standard library that depend on the compiler's version."""
    return {
        fact if " = " in fact else STD_PATH.sub(r"\1", fact)
        for fact in interface.facts()
        if not fact.endswith(": impl TrivialClone")
    }


def encode(facts):
    groups = {}
    for fact in sorted(facts):
        owner = OWNER.match(fact)[0]
        lines, line = groups.setdefault(owner, [owner]), fact.replace(owner, "§")
        if line.startswith(IMPL) and lines[-1].startswith(IMPL):
            lines[-1] += AND + line.removeprefix(IMPL)
        else:
            lines.append(line)
    return "".join("\n ".join(lines) + "\n" for lines in sorted(groups.values()))


def decode(text):
    facts, owner = set(), None
    for line in text.splitlines():
        if line.startswith(" "):
            if line.startswith(IMPL, 1):
                line = line.replace(AND, "\n" + IMPL)
            facts.update(line[1:].replace("§", owner).splitlines())
        else:
            owner = line
    return facts


def main(file, directory, snapshot=None):
    if snapshot:
        before = decode(Path(snapshot).read_text("utf-8"))
        names = {found[1] for found in map(TYPE_NAME.match, before) if found}
        print_differences(before, portable_facts(Interface(file, directory, names)))
    else:
        facts = portable_facts(Interface(file, directory))
        text = encode(facts)
        assert decode(text) == facts, decode(text) ^ facts
        sys.stdout.buffer.write(text.encode())


if __name__ == "__main__":
    main(*sys.argv[1:])
