"""Packs a prefix that "mos --install" has filled into a wheel."""

import argparse
import base64
import hashlib
import stat
import zipfile
from collections.abc import Iterator
from pathlib import Path

from description import describe

NAME = "mos_cluster"
# The programs are static, so any C library will do.
PLATFORMS = ["manylinux2014_x86_64", "musllinux_1_1_x86_64"]
TOP = Path(__file__).resolve().parents[2]

# A name in the archive, the contents and the permissions.
Member = tuple[str, bytes, int]


def installed_files(stem: str, prefix: Path, launcher: Path) -> Iterator[Member]:
    for path in sorted((prefix / "bin").iterdir()):
        program = launcher if path.is_symlink() else path
        yield f"{stem}.data/scripts/{path.name}", program.read_bytes(), 0o755
    for path in sorted(filter(Path.is_file, (prefix / "share").rglob("*"))):
        name = f"{stem}.data/data/{path.relative_to(prefix)}"
        yield name, path.read_bytes(), stat.S_IMODE(path.stat().st_mode)


def metadata_files(stem: str, version: str, prefix: Path, url: str) -> Iterator[Member]:
    name = NAME.replace("_", "-")
    metadata = (
        "Metadata-Version: 2.1\n"
        f"Name: {name}\n"
        f"Version: {version}\n"
        "Summary: Spread unmodified programs over Linux machines by process migration\n"
        "License: MIT\n"
        "Description-Content-Type: text/markdown\n"
    )
    if url:
        metadata += f"Project-URL: Source, {url}\n"
    readme = (TOP / "README.md").read_text(encoding="utf-8")
    metadata += "\n" + describe(readme, name, version, url)
    wheel = "Wheel-Version: 1.0\nGenerator: mos\nRoot-Is-Purelib: false\n"
    wheel += "".join(f"Tag: py3-none-{it}\n" for it in PLATFORMS)
    notices = (prefix / "share/doc/mos/NOTICES").read_bytes()
    yield f"{stem}.dist-info/METADATA", metadata.encode(), 0o644
    yield f"{stem}.dist-info/WHEEL", wheel.encode(), 0o644
    yield f"{stem}.dist-info/LICENSE", (TOP / "LICENSE").read_bytes(), 0o644
    yield f"{stem}.dist-info/NOTICES", notices, 0o644


def record(stem: str, members: list[Member]) -> Member:
    own, text = f"{stem}.dist-info/RECORD", ""
    for name, contents, _ in members:
        digest = base64.urlsafe_b64encode(hashlib.sha256(contents).digest())
        text += f"{name},sha256={digest.decode().rstrip('=')},{len(contents)}\n"
    return own, f"{text}{own},,\n".encode(), 0o644


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--url", default="", help="of the repository on GitHub")
    parser.add_argument("version")
    parser.add_argument("level", type=int, help="of compression")
    for name in "prefix", "launcher", "directory":
        parser.add_argument(name, type=Path)
    args = parser.parse_args()
    stem = f"{NAME}-{args.version}"
    members = list(installed_files(stem, args.prefix, args.launcher))
    members += metadata_files(stem, args.version, args.prefix, args.url)
    path = args.directory / f"{stem}-py3-none-{'.'.join(PLATFORMS)}.whl"
    with zipfile.ZipFile(path, "w") as wheel:
        for name, contents, mode in [*members, record(stem, members)]:
            info = zipfile.ZipInfo(name)
            info.external_attr = (stat.S_IFREG | mode) << 16
            wheel.writestr(info, contents, zipfile.ZIP_DEFLATED, args.level)


if __name__ == "__main__":
    main()
