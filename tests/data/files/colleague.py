"""Runs ./view as another user on a file of mode 644, which root changes while the process is remote."""

import mmap
import os
import subprocess
import time

AS_USER = ["setpriv", "--reuid", "65534", "--regid", "65534", "--clear-groups"]


def node_of(process):
    rows = (
        it.split()
        for it in subprocess.check_output(["mosps", "-A"], text=True).splitlines()
    )
    return next(it[2] for it in rows if it[0] == str(process.pid))


def look(process):
    process.stdin.write(b"x")
    return process.stdout.read(4)


def check(name, is_started_remotely, change):
    command = [*AS_USER, "mosrun", "-L", *["-2"] * is_started_remotely, "./view", name]
    # Without forwarding, the process can be remote only with a copy.
    environment = {**os.environ, "MOS_DISABLE": "remote-shm"}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
    with subprocess.Popen(command, env=environment, **pipes) as process:
        assert look(process) == b"old\n"
        if not is_started_remotely:
            subprocess.run(["mosmigrate", "--wait", str(process.pid), "2"], check=True)
        # Enough syscalls for a host to want a lease instead of its checks.
        end = time.monotonic() + 0.7
        while time.monotonic() < end:
            assert look(process) == b"old\n"
        assert node_of(process) == "2", f"{name} keeps it at home"
        change()
        assert look(process) == b"new\n", f"the change to {name} was missed"
    assert process.returncode == 0


cases = []
for is_started_remotely in False, True:
    for how in "write", "store":
        name = f"{how}-{is_started_remotely}"
        fd = os.open(name, os.O_RDWR | os.O_CREAT)
        os.fchmod(fd, 0o644)
        os.ftruncate(fd, 2 << 20)
        view = mmap.mmap(fd, 0)
        # Another store to this dirty page would change no timestamp.
        view[:4] = b"old\n"
        changes = {
            "write": lambda fd=fd: os.pwrite(fd, b"new\n", 0),
            "store": lambda view=view: view.write(b"new\n"),
        }
        cases.append((name, is_started_remotely, changes[how]))
while time.time() < os.stat(name).st_ctime + 3:
    time.sleep(0.1)
for case in cases:
    check(*case)
