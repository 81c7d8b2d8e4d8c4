"""A program outside the job writes to a file that a remote process has mapped, and tells it at once."""

import mmap
import os
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path


def node():
    return os.open("/proc/self/whereami", os.O_CREAT)


def reader(how):
    def map_file():
        return mmap.mmap(
            os.open("dir/data", os.O_RDONLY), 0, mmap.MAP_PRIVATE, mmap.PROT_READ
        )

    data = map_file() if how != "remote_map" else None
    os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, 2)
    data = data or map_file()
    seen = []
    signal.signal(signal.SIGUSR1, lambda *_: seen.append(data[:]))
    if how == "command":
        subprocess.run(["true"], check=True)
    for _ in range(3000 if how == "burst" else 0):
        os.stat("/proc/uptime")

    def wait():
        os.write(1, b"%d %s\n" % (node(), data[:]))
        os.read(0, 1)

    if how in ("signal", "spin"):
        threading.Thread(target=wait, daemon=True).start()
        while not seen and (how == "signal" or data[:] != b"new"):
            pass
    else:
        wait()
    os.write(1, (seen[0] if seen else data[:]) + b"\n")


def is_waiting(pid):
    return any(
        it.read_text().startswith("0 0x0 ")
        for it in Path(f"/proc/{pid}/task").glob("*/syscall")
    )


def is_leased():
    with open("/proc/locks") as locks:
        return any(
            "LEASE" in it and f":{os.stat('dir/data').st_ino} " in it for it in locks
        )


def write(reader):
    with open(os.open("dir/data", os.O_WRONLY | os.O_NONBLOCK), "wb", 0) as file:
        file.write(b"new")
        tell(reader)


def store(reader):
    fd = os.open("dir/data", os.O_RDWR | os.O_NONBLOCK)
    with mmap.mmap(fd, 0) as data:
        os.close(fd)
        data[:] = b"new"
        tell(reader)


def tar(reader):
    subprocess.run(["tar", "xf", "archive", "--overwrite", "-C", "dir"], check=True)
    tell(reader)


def tell(reader):
    if reader.args[-1] == "signal":
        reader.send_signal(signal.SIGUSR1)
    elif reader.args[-1] != "spin":
        os.write(reader.stdin.fileno(), b"\n")
    answer = reader.stdout.readline()
    assert answer == b"new\n", (reader.args, answer)


def check(how, writer, *options):
    with open("dir/data", "wb") as file:
        file.write(b"old")
    command = ["mosrun", *options, sys.executable, "-S", __file__, how]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as process:
        try:
            assert process.stdout.readline() == b"2 old\n", how
            deadline = time.monotonic() + 30
            while not is_waiting(process.pid) or is_leased():
                assert time.monotonic() < deadline, f"{how}: the lease stays"
                time.sleep(0.01)
            writer(process)
            assert process.wait() == 0
        finally:
            process.kill()


if sys.argv[1:]:
    reader(sys.argv[1])
else:
    for writer in write, store, tar:
        check("pipe", writer)
    check("signal", store)
    check("spin", write)
    check("remote_map", write, "--survive")
    check("command", write)
    check("burst", tar)
