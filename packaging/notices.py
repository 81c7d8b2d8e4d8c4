"""Prints the licences of mos and of all code that is linked into it, from that code's own files."""

import argparse
import json
import re
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from html.parser import HTMLParser
from pathlib import Path

TOP = Path(__file__).resolve().parents[1]
TARGET = "x86_64-unknown-linux-gnu"
LICENCE_FILE = re.compile(r"(un)?licen[cs]e|copying|copyright|notice", re.IGNORECASE)

# Where Debian and Fedora keep the notices of the C libraries.
C_LIBRARIES = {
    "GNU C Library (LGPL-2.1-or-later)": [
        "/usr/share/doc/libc6-dev/copyright",
        "/usr/share/common-licenses/LGPL-2.1",
        "/usr/share/licenses/glibc/LICENSES",
        "/usr/share/licenses/glibc/COPYING.LIB",
    ],
    "musl (MIT), only in the wheel's launchers": [
        "/usr/share/doc/musl/copyright",
        "/usr/share/licenses/musl-libc/COPYRIGHT",
    ],
}


class NoLicenceError(Exception):
    pass


@dataclass
class Component:
    title: str
    # The text of each licence file, by its name.
    texts: dict[str, str]


class PlainText(HTMLParser):
    def __init__(self, html: str) -> None:
        super().__init__()
        self.parts: list[str] = []
        self.feed(html)

    def handle_data(self, data: str) -> None:
        self.parts.append(data)

    def text(self) -> str:
        return re.sub(r"\n\s*\n", "\n\n", "".join(self.parts))


def output(*command: str) -> str:
    return subprocess.check_output(command, cwd=TOP, encoding="utf-8")


def read(path: Path) -> str:
    return path.read_text(encoding="utf-8", errors="replace")


def licence_texts(directory: Path, licence: str) -> dict[str, str]:
    """Includes the files of code that a crate bundles, such as zstd's."""
    texts = {
        str(path.relative_to(directory)): read(path)
        for path in sorted(directory.rglob("*"))
        if LICENCE_FILE.match(path.name) and path.suffix != ".rs" and path.is_file()
    }
    if texts:
        return texts
    # iced-x86 has no such file. Its sources name the licence and the copyright holder.
    source = directory / "src/lib.rs"
    header = read(source) if source.exists() else ""
    holders = re.findall(r"^// (Copyright .*)", header, re.MULTILINE)
    if licence != "MIT" or not holders:
        raise NoLicenceError(
            f"{directory.name} has no licence file; use a version that has one"
        )
    own = read(TOP / "LICENSE")
    terms = own[own.index("Permission is hereby granted") :]
    return {"src/lib.rs, and the terms that it names": "\n".join([*holders, "", terms])}


def linked_crates() -> Iterator[Component]:
    # cargo metadata alone also lists optional crates that no feature selects.
    tree = output(
        *("cargo", "tree", "--locked", "--target", TARGET),
        *("--edges", "normal,no-proc-macro", "--prefix", "none"),
    )
    linked = {tuple(line.split()[:2]) for line in tree.splitlines()}
    metadata = output(
        *("cargo", "metadata", "--locked", "--filter-platform", TARGET),
        *("--format-version", "1"),
    )
    for crate in sorted(json.loads(metadata)["packages"], key=lambda it: it["name"]):
        name, version, licence = crate["name"], crate["version"], crate["license"]
        directory = Path(crate["manifest_path"]).parent
        if (name, f"v{version}") in linked and directory.resolve() != TOP:
            title = f"{name} {version} ({licence or 'see its files'})"
            yield Component(title, licence_texts(directory, licence))


def runtime_libraries() -> Iterator[Component]:
    """A component has no texts if this machine lacks its files."""
    sysroot = Path(output("rustc", "--print", "sysroot").strip())
    page = sysroot / "share/doc/rust/COPYRIGHT-library.html"
    texts = {page.name: PlainText(read(page)).text()} if page.exists() else {}
    yield Component("Rust standard library (MIT OR Apache-2.0)", texts)
    for title, names in C_LIBRARIES.items():
        paths = filter(Path.exists, map(Path, names))
        yield Component(title, {path.name: read(path) for path in paths})


def render(components: list[Component]) -> str:
    """A text that several components share is printed once."""
    lines = ["The mos executable is linked statically. It contains:", ""]
    lines += [f"  {it.title}" for it in components]
    first_uses: dict[str, str] = {}
    for component in components:
        lines += ["", "=" * 79, component.title]
        for name, text in component.texts.items():
            words = " ".join(text.split())
            if words in first_uses:
                lines += ["", f"--- {name}: the same as {first_uses[words]}"]
            else:
                first_uses[words] = f"{name} of {component.title}"
                lines += ["", f"--- {name}", "", text.strip("\n")]
    return "\n".join(lines) + "\n"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--strict",
        action="store_true",
        help="fail if the notices of the Rust or C libraries are not installed",
    )
    args = parser.parse_args()
    own = Component("mos (MIT)", {"LICENSE": read(TOP / "LICENSE")})
    try:
        components = [own, *linked_crates(), *runtime_libraries()]
    except (NoLicenceError, OSError, subprocess.CalledProcessError) as error:
        sys.exit(f"notices: {error}")
    missing = [it.title for it in components if not it.texts]
    for title in missing:
        print(f"notices: this machine has no licence file of {title}", file=sys.stderr)
    if missing and args.strict:
        sys.exit("notices: build on Debian or Ubuntu, with rustup and musl-tools")
    sys.stdout.buffer.write(render(components).encode())


if __name__ == "__main__":
    main()
