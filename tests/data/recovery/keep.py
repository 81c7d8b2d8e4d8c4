"""keep.py CASE does something that a recovery point must cope with, between the files `away` and `stop`.

It creates the directory `ready` before the first and `done` before the second, and then prints `ok`.
"""

import hashlib
import mmap
import os
import socket
import sys
import threading
import time


def wait_for(name):
    while not os.path.exists(name):
        time.sleep(0.02)


def leave():
    os.mkdir("ready")
    wait_for("away")


def pause():
    os.mkdir("done")
    wait_for("stop")


def text(megabytes):
    return bytearray(b"".join(b"%15d\n" % n for n in range(4096))) * (16 * megabytes)


def compiler():
    output = open("output", "w", 1)
    leave()
    heap = text(40)
    for line in range(1, 6):
        print(line, file=output)
    output.close()
    # This takes the same fd. The script watches `output` instead of `done`, which would need a point.
    with open(__file__) as source:
        wait_for("stop")
        assert source.read().startswith('"""keep.py') and heap == text(40)


def have_effects_until_calm():
    """Ends the protection. On a busy machine, pauses can split the effects on files into bursts."""
    reader, writer = os.pipe()
    start = time.monotonic()
    while not os.path.exists("calm"):
        os.mkdir("effect")
        os.rmdir("effect")
        if time.monotonic() > start + 3:
            os.read(reader, os.write(writer, b"x"))


def whole():
    ours, theirs = socket.socketpair()
    if os.fork() == 0:
        wait_for("stop")
        theirs.send(b"rest")
        os._exit(0)
    theirs.send(b"part")
    leave()
    have_effects_until_calm()
    os.mkdir("done")
    received = ours.recv(8, socket.MSG_WAITALL)
    assert received == b"partrest", received


def burst():
    lines = []
    with open("input") as fifo:
        reader = threading.Thread(target=lambda: lines.extend(fifo))
        reader.start()
        leave()
        have_effects_until_calm()
        os.mkdir("done")
        assert os.read(0, 9) == b"go\n"
        reader.join()
    assert lines == ["line\n"]


def transactions():
    fd, count = os.open("output", os.O_CREAT | os.O_RDWR), 0
    os.pwrite(fd, b"%9d" % count, 0)
    leave()
    while not os.path.exists("calm"):
        for _ in range(50):
            assert os.pread(fd, 9, 0) == b"%9d" % count
            count += 1
            os.pwrite(fd, b"%9d" % count, 0)
        # Only a timer can end the gap.
        time.sleep(0.5)
    pause()
    assert os.pread(fd, 9, 0) == b"%9d" % count


def extend(fd):
    """Extends a file with pwrite, as HDF5 does. The first calls of a series have points, and must not be a burst."""
    os.pwrite(fd, b"head....", 0)
    leave()
    for line in range(500):
        if line < 4:
            time.sleep(0.5)
        assert os.fstat(fd).st_size == 8 + 10 * line
        os.pwrite(fd, b"%9d\n" % line, 8 + 10 * line)
    # The script watches `output` instead of `done`, which would need a point.
    wait_for("stop")


def chunks():
    fd = os.open("output", os.O_CREAT | os.O_RDWR)
    os.lseek(fd, 7, os.SEEK_SET)
    extend(fd)
    assert os.read(fd, 1 << 16) == b"." + b"".join(b"%9d\n" % line for line in range(500))


def inherited_chunks():
    extend(3)


def stream():
    ours, theirs = socket.socketpair()
    if os.fork() == 0:
        ours.close()
        os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, 2)
        while theirs.recv(1):
            theirs.send(b"b")
        os._exit(0)
    theirs.close()
    leave()
    while not os.path.exists("calm"):
        for _ in range(2000):
            ours.send(b"a")
            assert ours.recv(1) == b"b"
    ours.close()
    os.wait()
    pause()
    # The C library must have its own code again.
    ours, theirs = socket.socketpair()
    assert ours.send(b"a") == 1 and theirs.recv(1) == b"a"


def growth():
    leave()
    heap = text(4)
    pause()
    assert heap == text(4)


def proc_file():
    leave()
    status = os.open("/proc/self/status", os.O_RDONLY)
    start = os.read(status, 40)
    pause()
    lines = (start + os.read(status, 1 << 16)).decode().splitlines()
    names = [line.split(":")[0] for line in lines]
    assert names[:4] == ["Name", "Umask", "State", "Tgid"] and len(set(names)) == len(names), lines


def shared_page():
    pages = mmap.mmap(-1, 3 * mmap.PAGESIZE)
    pages[0], pages[-1] = 1, 2
    leave()
    pages[0], pages[mmap.PAGESIZE], pages[-1] = 3, 4, 0
    pause()
    assert (pages[0], pages[mmap.PAGESIZE], pages[-1]) == (3, 4, 0)


def private_file():
    with open("file", "wb+") as file:
        file.write(b"f" * 4 * mmap.PAGESIZE)
        file.flush()
    os.chmod("file", 0o444)
    with open("file", "rb") as file:
        pages = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY)
    pages[:: mmap.PAGESIZE] = b"aaaa"
    leave()
    for step in b"bc":
        pages[0] = pages[mmap.PAGESIZE] = pages[2 * mmap.PAGESIZE] = step
        os.close(os.dup(0))
    pages[0] = ord("d")
    pause()
    assert pages[:: mmap.PAGESIZE] == b"dcca", pages[:: mmap.PAGESIZE]
    os.unlink("file")


def fork():
    leave()
    secret = os.urandom(8)
    reader, writer = os.pipe()
    if os.fork() == 0:
        wait_for("stop")
        os.write(writer, secret)
        os._exit(0)
    pause()
    assert os.read(reader, 16) == secret and os.wait()[1] == 0
    assert sorted(map(int, os.listdir("/proc/self/fd"))) == list(range(6))


def shared_log():
    leave()
    for line in range(1, 5):
        heap = bytearray([line]) * (12 << 20)
        with open("output", "a") as output:
            print(heap[-1], file=output)
    wait_for("stop")


def home_copy():
    heap = text(72)
    digest = hashlib.md5(heap).digest()
    leave()
    pause()
    assert hashlib.md5(heap).digest() == digest


globals()[sys.argv[1]]()
print("ok")
