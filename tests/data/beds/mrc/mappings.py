"""Changes files that jobs have mapped or are executing."""
import os, shutil, subprocess, sys
from job import Job

MAP = "len(m := mmap.mmap(fd := os.open('f', os.O_RDWR), 0))"


def finish(job, status, message=""):
    errors = job.communicate()[1]
    assert job.returncode == status and message in errors, (job.returncode, errors)


# Two jobs and this process write alternate bytes of the same pages.
a, b = (Job("host2", stderr=subprocess.PIPE) for _ in "ab")
fd = os.open("f", os.O_CREAT | os.O_RDWR)
os.ftruncate(fd, 12000)
a(MAP), b(MAP)
for text in b"abc", b"\0\0d":
    for n, job in enumerate([a, b]):
        job(f"m.__setitem__(slice({n}, None, 3), {text[n:n + 1]} * 4000)")
    for at in range(2, 12000, 3):
        os.pwrite(fd, text[2:], at)
    a("m.flush()"), b("m.flush()")
    assert os.pread(fd, 99999, 0) == text * 4000

# A store that undoes another kind of change is itself a change.
for change in "os.pwrite(fd, b'y', 5)", "m.madvise(mmap.MADV_REMOVE, 0, 4096)", \
        "os.ftruncate(fd, 3), os.ftruncate(fd, 12000)":
    a(f"m.__setitem__(5, 120), m.flush(), {change}, m.__setitem__(5, 120), m.flush()")
    assert os.pread(fd, 1, 5) == b"x", change
finish(b, 0)

# In a file too large to keep all original pages, a conflict is an error.
os.pwrite(fd, b"o" * (130 << 20), 0)
a(MAP)
a("m.__setitem__(slice(0, 8192, 4096), b'aa'), len(m[::4096]), m.flush(0, 4096)")
assert os.pread(fd, 2, 0) == b"ao"
os.pwrite(fd, b"l", 8193)
a("m.__setitem__(8192, 97), m.flush()", "EIO")
assert os.pread(fd, 2, 8192) == b"ol"
finish(a, 255, "same mapped page")

# The end of this program is not read until the job asks for it.
for overwritten in False, True:
    shutil.copy(sys.executable, "python")
    os.truncate("python", 32 << 20)
    job = Job("host2", "./python", stderr=subprocess.PIPE)
    job("(fd := os.open('python', os.O_RDONLY))")
    before = os.stat("python")
    if overwritten:
        os.pwrite(os.open("python", os.O_WRONLY), b"x", 31 << 20)
        os.utime("python", ns=(before.st_atime_ns, before.st_mtime_ns))
    else:
        os.utime("python")
        os.remove("python")
    print("os.pread(fd, 1, 31 << 20)", file=job.stdin)
    finish(job, *((255, "was overwritten") if overwritten else (0,)))
