"""cases.py NAME: forked workers over 40 MiB. Their memory is compared with that of a twin at home."""
import mmap
import os
import re
import signal
import subprocess
import sys
import zlib
from multiprocessing.connection import Pipe
from pathlib import Path

from common import fork_servers, migrate, processes, read, resident, wait_until

MIB = 1 << 20
SIZE = 40 * MIB
data = mmap.mmap(-1, SIZE, mmap.MAP_PRIVATE)


def randomize():
    for at in range(0, SIZE, MIB):
        data[at:at + MIB] = os.urandom(MIB)


def fill(mib, byte):
    data[mib * MIB:(mib + 1) * MIB] = bytes([byte]) * MIB


def discard(mib, count=1):
    data.madvise(mmap.MADV_DONTNEED, mib * MIB, count * MIB)


def fork_and_write():
    checksum = zlib.crc32(data)
    if not os.fork():
        differs = zlib.crc32(data) != checksum
        fill(20, 9)
        os._exit(differs)
    assert os.wait()[1] == 0


def await_restart():
    checksum = zlib.crc32(data)
    os.closerange(3, 20)
    open("ready", "w").close()
    wait_until(lambda: os.path.exists("restarted"))
    os._exit(42 if zlib.crc32(data) == checksum else 1)


class Worker:
    all = []

    def __init__(self):
        self.pipe, theirs = Pipe()
        self.pid = os.fork()
        if not self.pid:
            Worker.all.clear()
            self.pipe.close()
            while True:
                exec(theirs.recv())
                theirs.send(zlib.crc32(data))
        Worker.all.append(self)

    def run(self, code=""):
        self.pipe.send(code)
        return self.pipe.recv()

    def end(self):
        os.kill(self.pid, signal.SIGKILL)
        os.waitpid(self.pid, 0)
        Worker.all.remove(self)

    def shares_on(self, node):
        before = resident(node)
        migrate([self.pid], node)
        return resident(node) - before < SIZE / 2


def semantics():
    first, second, twin = Worker(), Worker(), Worker()

    def compare(code=""):
        assert second.run(code) == twin.run(code), code

    checksum = first.run("fill(0, 1)")
    compare("fill(1, 2); fill(2, 0); discard(3)")
    assert not first.shares_on(2) and second.shares_on(2)
    for code in ["", "fill(4, 3); discard(5)", "fork_and_write()"]:
        compare(code)
    migrate([second.pid], "home")
    compare()
    assert second.shares_on(2)
    compare("data.resize(2 * SIZE); fill(50, 4)")
    assert first.run() == checksum


def mapped_file():
    """The data is in the modified pages of a private file mapping."""
    global data
    Path("file").write_bytes(b"f" * 4 * MIB)
    os.truncate("file", SIZE)
    with open("file") as file:
        data = mmap.mmap(file.fileno(), SIZE, mmap.MAP_PRIVATE)
    randomize()
    first, second = Worker(), Worker()
    checksums = [first.run("fill(0, 1)"), second.run("fill(1, 2); fill(2, 0); discard(3)")]
    assert migrate([first.pid], 2) > SIZE / 2 > migrate([second.pid], 2)
    assert [first.run(), second.run()] == checksums
    migrate([second.pid], "home")
    assert second.run() == checksums[1]


def onward_and_home():
    first, second = Worker(), Worker()
    for node in 2, 3:
        assert not first.shares_on(node) and second.shares_on(node)
    wait_until(lambda: not fork_servers(2))
    migrate([first.pid, second.pid], "home")
    assert first.run() == second.run() == zlib.crc32(data)


def other_data():
    old, checksum = [Worker(), Worker()], zlib.crc32(data)
    randomize()
    new = [Worker(), Worker()]
    assert [it.shares_on(2) for it in (old[0], new[0], new[1], old[1])] == [False, False, True, True]
    assert len(fork_servers(2)) == 2
    assert [it.run() for it in old + new] == [checksum] * 2 + [zlib.crc32(data)] * 2
    for worker in old:
        worker.end()
    wait_until(lambda: len(fork_servers(2)) == 1)
    assert Worker().shares_on(2)


def release():
    first, second = Worker(), Worker()
    migrate([first.pid], 2)
    before = resident(2)
    first.run("discard(0, 10)")
    wait_until(lambda: resident(2) < before - 8 * MIB)
    migrate([second.pid], 2)
    first.end()
    assert second.run() == zlib.crc32(data) and len(fork_servers(2)) == 1
    second.run("discard(0, 40)")
    wait_until(lambda: not fork_servers(2))


def killed_server():
    first, second = Worker(), Worker()
    migrate([first.pid], 2)
    os.kill(*fork_servers(2), signal.SIGKILL)
    wait_until(lambda: not fork_servers(2))
    assert not second.shares_on(2)
    assert first.run() == second.run() == zlib.crc32(data)


def killed_host():
    migrate([Worker().pid], 2)
    server, = fork_servers(2)
    host, = {int(it) for pid in processes(2) for it in re.findall(r"TracerPid:.([1-9]\d*)", read(pid, "status"))}
    os.kill(host, signal.SIGKILL)
    log = Path(os.environ["MOS_PLAYGROUND"], "node-2/etc/mosix/var/mosd.log")
    wait_until(lambda: re.search(f"mos-host {host} .* killed by signal 9", log.read_text()))
    wait_until(lambda: server not in processes(2))


def hold():
    """Keeps a worker on node 2 until the file `done` exists. Its data is the same in every run."""
    data[:] = b"x" * SIZE
    worker = Worker()
    migrate([worker.pid], 2)
    Path(f"held-{os.getuid()}").touch()
    wait_until(lambda: os.path.exists("done"))
    assert worker.run() == zlib.crc32(data)


def two_servers():
    assert len(fork_servers(2)) == 2


def unshared():
    assert not Worker().shares_on(2) and not fork_servers(2)


def failure():
    worker = Worker()
    assert subprocess.call(["mosmigrate", "--wait", str(worker.pid), "2"]) != 0
    assert worker.run() == zlib.crc32(data)
    wait_until(lambda: not fork_servers(2))


def checkpoint():
    worker = Worker()
    migrate([worker.pid], 2)
    assert fork_servers(2)
    worker.pipe.send("fill(1, 1); await_restart()")
    wait_until(lambda: os.path.exists("ready"))
    subprocess.check_call(["mosmigrate", "--wait", str(worker.pid), "checkpoint"])


randomize()
try:
    globals()[sys.argv[1]]()
finally:
    for each in list(Worker.all):
        each.end()
