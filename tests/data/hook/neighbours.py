"""neighbours.py runs programs beside files that are named like all standard modules that they do not need."""

import _imp
import subprocess
import sys
import sysconfig
from pathlib import Path

POOLS = {
    "nothing": "",
    "threads": """
from concurrent.futures import ThreadPoolExecutor
with ThreadPoolExecutor() as pool:
    assert sum(pool.map(abs, range(-9, 0))) == 45
""",
    "processes": """
import multiprocessing, os
for method in "fork", "spawn":
    with multiprocessing.get_context(method).Pool(None, int) as pool:
        assert sum(pool.map(abs, range(-9, 0))) == 45
        assert len(multiprocessing.active_children()) == os.cpu_count()
""",
}
# The first of the program's own modules is imported before any pool, and the others afterwards.
PROGRAM = """
import sys
if __name__ == "__main__":
    own = sys.argv[1:]
    for name in own[:1]:
        __import__(name)
    exec({pool!r})
    print(*sys.modules)
    assert not [it for it in own[1:] if it in sys.modules]
    assert all(__import__(it).is_own for it in own)
"""
OWN_MODULE = """
import os
is_own = True
os.mkdir("imported_" + __name__)
"""


def run(directory, *command):
    job = subprocess.run(command, cwd=directory, capture_output=True, check=False)
    assert job.returncode == 0 and not job.stderr, job
    return job.stdout.decode().split()


library = Path(sysconfig.get_path("stdlib"))
files = [*library.iterdir(), *(library / "lib-dynload").iterdir()]
standard = {it.name.split(".")[0] for it in files if not it.name.startswith("__")}
for kind, pool in POOLS.items():
    for option in [], ["--retry-tasks"]:
        directory = Path(kind + str(len(option)))
        directory.mkdir()
        (directory / "job.py").write_text(PROGRAM.format(pool=pool))
        needed = run(directory, sys.executable, "job.py")
        unused = standard - {*needed, *sys.builtin_module_names, "sitecustomize"}
        # No file can hide a frozen module, or the distutils of setuptools.
        unused -= {*filter(_imp.is_frozen, unused), "distutils"}
        # Python calls this module at its exit.
        unused.discard("threading")
        if kind == "processes":  # A spawned worker imports more.
            code = (
                "import multiprocessing.spawn, pkgutil, runpy, sys; print(*sys.modules)"
            )
            unused -= set(run(directory, sys.executable, "-c", code))
        own = sorted(filter(str.isidentifier, unused), key=lambda it: it != "ctypes")
        for name in own:
            (directory / f"{name}.py").write_text(OWN_MODULE)
        command = sys.executable, "-B", "job.py", *own
        run(directory, "mosrun", "--workers=2", *option, *command)
print("ok")
