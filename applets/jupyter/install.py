"""Usage: python -c THIS NAME MOS_COMMAND... Installs a kernel for this Python, which the command starts."""

import os
import re
import sys
import tempfile

try:
    from ipykernel.kernelspec import make_ipkernel_cmd, write_kernel_spec
    from jupyter_client.kernelspec import KernelSpecManager
except ImportError as error:
    sys.exit(f'mos jupyter: {error}; run "{sys.executable} -m pip install ipykernel"')


def environment_name() -> str:
    """Empty for the system's Python. A project's virtual environment is named after the project."""
    if sys.prefix == sys.base_prefix and not os.path.isdir(
        os.path.join(sys.prefix, "conda-meta")
    ):
        return ""
    parent, name = os.path.split(sys.prefix)
    return os.path.basename(parent) if name.lstrip(".") in ("venv", "env") else name


def main(name: str, *command: str) -> None:
    name = name or re.sub(
        r"[^a-z0-9._]+", "-", "mos-" + environment_name().lower()
    ).rstrip("-")
    title = f"Python {sys.version_info[0]} ({name})"
    root = os.environ.get("MOSIX_ROOT")
    settings = {
        "argv": [*command, *make_ipkernel_cmd()],
        "display_name": title,
        "env": {"MOSIX_ROOT": os.path.abspath(root)} if root else {},
    }
    try:
        with tempfile.TemporaryDirectory() as directory:
            source = write_kernel_spec(
                os.path.join(directory, name), overrides=settings
            )
            path = KernelSpecManager().install_kernel_spec(source, name, user=True)
    except OSError as error:
        sys.exit(f"mos jupyter: cannot install the kernel: {error}")
    print(f'Installed the kernel "{title}" for {sys.executable} in {path}')


main(*sys.argv[1:])
