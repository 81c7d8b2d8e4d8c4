"""Usage: slow_transfers.py JOB. Each job checks its data, and where it has run."""

import ctypes
import multiprocessing
import os
import sys
import zlib
from pathlib import Path

MB = 1_000_000
libc = ctypes.CDLL(None)


def is_remote():
    return libc.open(b"/proc/self/whereami", 0) == 2


def leave():
    assert libc.open(b"/proc/self/migrate", os.O_WRONLY | os.O_CREAT, 2) == 0


def megabyte(number):
    return b"%999d\n" % number * 1000


def writer():
    """Home still has its 48 MB, so the return costs far less than their transfer."""
    ballast, count = b"x" * (48 * MB), 0
    leave()
    with open("text", "wb") as file:
        while is_remote():
            assert count < 40, "it has not returned"
            file.writelines(megabyte(count).splitlines(keepends=True))
            count += 1
    assert count > 0 and ballast
    assert Path("text").read_bytes() == b"".join(map(megabyte, range(count)))


def sent_by_home():
    return int(Path("/proc/net/dev").read_text().split("cable:")[1].split()[8])


def reader():
    Path("data").write_bytes(os.urandom(200 * MB))
    expected = zlib.crc32(Path("data").read_bytes()[5:])
    before = sent_by_home()
    leave()
    fd = os.open("data", os.O_RDONLY)
    os.lseek(fd, 5, os.SEEK_SET)
    data = os.read(fd, 300 * MB)
    assert not is_remote()
    assert zlib.crc32(data) == expected and os.lseek(fd, 0, os.SEEK_CUR) == 200 * MB
    assert sent_by_home() - before < 100 * MB, "it has finished the read remotely"


def write(number):
    Path(f"out{number % 4}").write_bytes(megabyte(number) * 10)
    return os.getpid(), is_remote()


def compute(_):
    sum(range(3_000_000))
    return os.getpid(), is_remote()


def places(task):
    """Runs tasks until each worker has done one. Returns how many have done one remotely."""
    results = set()
    with multiprocessing.get_context("fork").Pool(4) as pool:
        while len({pid for pid, _ in results}) < 4:
            results.update(pool.map(task, range(8), 1))
    return sum(was_remote for _, was_remote in results)


def writing_pool():
    assert places(write) == 0


def computing_pool():
    assert places(compute) >= 3


globals()[sys.argv[1]]()
