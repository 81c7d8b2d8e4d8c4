"""job.py SCENARIO NODE: uses the files of the working directory on NODE (0: natively)."""

import compileall
import ctypes
import importlib
import mmap
import os
import signal
import subprocess
import sys
import threading
import time
import zlib
from pathlib import Path

MB = 1 << 20
NODE = int(sys.argv[2])
SMALL = [f"small/{n % 4}/{n}" for n in range(160)]
MODULES = 80
libc = ctypes.CDLL(None)


def install():
    """Each kind of input has 8 MB."""
    for name in "large", "columns", "mapped":
        Path(name).write_bytes(os.urandom(8 * MB))
    for name in SMALL:
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_bytes(os.urandom(50 << 10))
    package = Path("site-packages/big")
    package.mkdir(parents=True)
    (package / "__init__.py").write_text(
        "".join(f"from . import m{n}\n" for n in range(MODULES))
    )
    for n in range(MODULES):
        (package / f"m{n}.py").write_text(f"value = '{os.urandom(25 << 10).hex()}'")
    for name in "edited", "replaced", "written":
        (package / name).write_text("old")
    compileall.compile_dir(package, quiet=1)
    source = b"const char pad[4 << 20] = {1}; int value(void) { return 7; }"
    subprocess.run(
        ["gcc", "-shared", "-xc", "-o", package / "native.so", "-"],
        input=source,
        check=True,
    )
    with open(package / "native.so", "r+b") as library:
        library.seek(MB // 8)
        library.write(os.urandom(3 * MB + MB // 2))


def nothing():
    pass


def checksum(fd):
    os.lseek(fd, 0, os.SEEK_SET)
    total = 0
    while data := os.read(fd, 64 << 10):
        total = zlib.crc32(data, total)
    return total


def large():
    print(checksum(os.open("large", os.O_RDONLY)))


def small():
    print([zlib.crc32(Path(it).read_bytes()) for it in SMALL])


def columns():
    """Threads read scattered parts, while another is blocked at home."""
    fd, sums, (wait, release) = os.open("columns", os.O_RDONLY), [0] * 64, os.pipe()

    def read(first):
        for n in reversed(range(first, 64, 2)):
            sums[n] = zlib.crc32(os.pread(fd, MB // 8, n * MB // 8))

    blocked = threading.Thread(target=os.read, args=(wait, 1))
    readers = [threading.Thread(target=read, args=(it,)) for it in range(2)]
    for thread in blocked, *readers:
        thread.start()
    for thread in readers:
        thread.join()
    os.write(release, b"x")
    blocked.join()
    print(sums)


def mapped():
    print(
        zlib.crc32(
            mmap.mmap(os.open("mapped", os.O_RDONLY), 0, access=mmap.ACCESS_READ)
        )
    )


def software():
    sys.path.insert(0, os.path.abspath("site-packages"))
    big = importlib.import_module("big")
    print([zlib.crc32(getattr(big, f"m{n}").value.encode()) for n in range(MODULES)])
    print(ctypes.CDLL(f"{big.__path__[0]}/native.so").value())


def at_home(function):
    """Returns a function that has a process at home call `function`."""
    (wait, tell), (done, reply) = os.pipe(), os.pipe()
    if os.fork() == 0:
        os.close(tell)
        while text := os.read(wait, 99):
            function(text.decode())
            os.write(reply, b"x")
        os._exit(0)
    os.close(reply)
    return lambda text: (os.write(tell, text.encode()), os.read(done, 1))


def written():
    """Writes that keep the size, and that may not have reached the file server."""
    writer = os.open("new", os.O_RDWR | os.O_CREAT | os.O_TRUNC)
    data = bytearray(os.urandom(4 * MB))
    os.write(writer, data)
    view = mmap.mmap(writer, 0)
    store = at_home(lambda text: view.__setitem__(3 * MB, int(text)))
    view.close()
    migrate()
    reader = os.open("new", os.O_RDONLY)
    for n in range(3):
        assert checksum(reader) == zlib.crc32(data), "a store was missed"
        data[n * MB] = n
        os.pwrite(writer, bytes([n]), n * MB)
        assert checksum(reader) == zlib.crc32(data), "a write was missed"
        data[3 * MB] = n
        store(str(n))
    small()
    for n in range(9):
        with open(SMALL[n], "r+b") as file:
            old = file.read()
            for data in bytes(len(old)), old:
                os.pwrite(file.fileno(), data, 0)
                assert Path(SMALL[n]).read_bytes() == data, (
                    "a write to a small file was missed"
                )


def upgraded():
    """$OTHER is another machine's mount of the working directory."""
    other, package = (
        Path(os.environ["OTHER"], "site-packages"),
        Path("site-packages/big").absolute(),
    )

    def change(name):
        if name == "replaced":
            (other / "big/new").write_text("new")
            (other / "big/new").rename(other / "big/replaced")
            (other / "big-2.dist-info").mkdir()
        else:
            ((other / "big" if name == "edited" else package) / name).write_text("new")

    request = at_home(change)
    migrate()
    software()
    for name in "written", "replaced", "edited":
        before = logged("opened from the manifest")
        assert (package / name).read_text() == "old"
        assert logged("opened from the manifest") > before, (
            f"{name} is not in the manifest"
        )
        request(name)
        deadline = time.monotonic() + 60
        while (package / name).read_text() != "new":
            assert name == "edited" and time.monotonic() < deadline, f"{name} is stale"
            time.sleep(0.05)


def remapped():
    """Another machine changes a mapped file of this user."""
    view = mmap.mmap(os.open("mapped", os.O_RDONLY), 0, access=mmap.ACCESS_READ)
    other = Path(os.environ["OTHER"], "mapped")
    request = at_home(lambda text: os.pwrite(os.open(other, os.O_WRONLY), b"new", 0))
    migrate()
    request("change")
    assert libc.open(b"/proc/self/whereami", 0) != NODE, "it has kept its copy"
    view.close()
    migrate()


def blocked():
    """$CLIENT is home's client of the filesystem. It stops, and the process reads local software."""
    software()
    os.chdir("/")
    # The host then has no more files on the mount to tell the service about.
    importlib.import_module("json.tool")
    os.kill(int(os.environ["CLIENT"]), signal.SIGSTOP)
    try:
        for path in sorted(Path(os.__file__).parent.glob("a*.py")):
            path.read_bytes()
    finally:
        os.kill(int(os.environ["CLIENT"]), signal.SIGCONT)
    assert logged("shared storage does not answer")
    assert not logged("continuing without the manifest")


def logged(text):
    return Path(os.environ["MOS_LOG_FILE"]).read_text(errors="replace").count(text)


def migrate():
    assert (
        not NODE
        or libc.open(b"/proc/self/migrate", os.O_WRONLY | os.O_CREAT, NODE) == 0
    )


scenario = globals()[sys.argv[1]]
if scenario not in (written, upgraded, remapped):
    migrate()
scenario()
assert not NODE or libc.open(b"/proc/self/whereami", 0) == NODE, "it has returned home"
