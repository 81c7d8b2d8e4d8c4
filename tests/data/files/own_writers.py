"""The commands of a job overwrite a file that its remote processes have mapped."""

import mmap
import os
import subprocess
import sys

IS_INTERCEPTED = sys.argv[1] != "--no-intercept"


def node():
    return os.open("/proc/self/whereami", os.O_CREAT)


def map_and_leave():
    if not IS_INTERCEPTED:
        subprocess.run(
            ["mosmigrate", "--wait", str(os.getpid()), "2"],
            check=True,
            stdout=subprocess.DEVNULL,
        )
    data = mmap.mmap(
        os.open("dir/data", os.O_RDONLY), 0, mmap.MAP_PRIVATE, mmap.PROT_READ
    )
    if IS_INTERCEPTED:
        os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, 2)
        assert node() == 2
    return data


def reset():
    with open("dir/data", "wb") as file:
        file.write(b"old")


def overwrite_for_others(command, expected):
    reset()
    arguments = [sys.executable, "-S", __file__, "reader"]
    readers = [
        subprocess.Popen(arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        for _ in range(2)
    ]
    assert [it.stdout.readline() for it in readers] == [b"old\n"] * 2
    subprocess.run(command, check=True)
    assert [it.communicate(b"\n")[0] for it in readers] == [expected + b"\n"] * 2


def overwrite_own(command, expected):
    reset()
    with map_and_leave() as data:
        if IS_INTERCEPTED:
            assert os.system("true") == 0 and node() == 2, "a command sent it home"
        subprocess.run(command, check=True)
        assert data[:] == expected, data[:]


if sys.argv[1] == "reader":
    mapped = map_and_leave()
    os.write(1, mapped[:] + b"\n")
    input()
    os.write(1, mapped[:] + b"\n")
else:
    for case in [
        (["tar", "xf", "archive", "--overwrite", "-C", "dir"], b"new"),
        (["truncate", "-s1", "dir/data"], b"o\0\0"),
        (["truncate", "-s2", os.path.abspath("dir/data")], b"ol\0"),
    ]:
        if IS_INTERCEPTED:
            os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, 0)
            overwrite_for_others(*case)
        overwrite_own(*case)
