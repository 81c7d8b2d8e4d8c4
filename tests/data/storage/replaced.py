"""Uses files on node 2, has another machine overwrite them with as many bytes, and uses them again."""

import _ctypes
import ctypes
import mmap
import os
import subprocess
import sys


def mapped(name, flags):
    with (
        open(name, "rb") as file,
        mmap.mmap(file.fileno(), 0, flags, mmap.PROT_READ) as data,
    ):
        return int(data[-1:])


def loaded(name):
    library = ctypes.CDLL(f"./{name}")
    version = library.main()
    _ctypes.dlclose(library._handle)
    return version


USES = {
    "shared": lambda name: mapped(name, mmap.MAP_SHARED),
    "backdated": lambda name: mapped(name, mmap.MAP_SHARED),
    "private": lambda name: mapped(name, mmap.MAP_PRIVATE),
    "library": loaded,
    "program": lambda name: subprocess.run([f"./{name}"], check=False).returncode,
    "started": lambda name: (
        subprocess.run(["mosrun", "-L", "-2", f"./{name}"], check=False).returncode
    ),
}

name = sys.argv[1]
versions = [USES[name](name) for _ in range(4)]
with (
    open(f"{os.environ['NEW']}/{name}", "rb") as new,
    open(f"{os.environ['OTHER']}/{name}", "r+b") as file,
):
    status = os.fstat(file.fileno())
    file.write(new.read())
    file.flush()
    # On MooseFS, the times of a file lag behind its contents.
    if name == "backdated":
        os.utime(file.fileno(), ns=(status.st_atime_ns, status.st_mtime_ns))
print(*versions, USES[name](name))
