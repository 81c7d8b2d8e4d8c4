"""Turns the README into the description that a package index shows."""

import re

INSTALL = """## Install

You need x86-64 Linux 5.14 or later, and neither Rust nor root:

```sh
pip install {name}
mos playground    # a demonstration on a temporary cluster of three nodes
```

The manual is installed in `share/doc/mos` of the Python environment.

"""
INSTALL_SECTION = re.compile(r"^## Install\n.*?(?=^## )", re.MULTILINE | re.DOTALL)
# A fenced block or a code span, neither of which has links, or else a link or an image.
CODE_OR_LINK = re.compile(
    r"^```.*?^```|`[^`]*`|(?P<image>!?)\[(?P<text>[^]]*)\]\((?P<target>[^)\s]+)\)",
    re.MULTILINE | re.DOTALL,
)


def describe(readme: str, name: str, version: str, url: str) -> str:
    """Relative links lead to the tag of this version in the GitHub repository at url.

    Without a url, only their text remains.
    """

    def resolve(match: re.Match[str]) -> str:
        image, text, target = match.group("image", "text", "target")
        if target is None or re.match(r"[a-z]+:", target):
            return match[0]
        if not url:
            return "" if image else text
        path = f"README.md{target}" if target.startswith("#") else target
        view = "raw" if image else "blob"
        return f"{image}[{text}]({url.rstrip('/')}/{view}/v{version}/{path})"

    # The README's own instructions need the source tree.
    readme, count = INSTALL_SECTION.subn(INSTALL.format(name=name), readme)
    if count != 1:
        raise ValueError('README.md must have one section "## Install"')
    return CODE_OR_LINK.sub(resolve, readme)
