"""Checks the guarantee of mrc(1) between two jobs, on the hosts given as arguments."""
import sys
from job import Job

a, b = map(Job, sys.argv[1:])

# An open sees what was closed: created, rewritten, grown, shrunk, replaced or removed.
b("get('f')", "ENOENT")
for text in "one", "two", "x" * 70000, "y" * 70000, "z":
    a(f"put('f', '{text}')")
    b("get('f')", text)
b("(old := open('f'))")
a("put('new', 'r'), os.rename('new', 'f')")
b("get('f') + old.read() + get(f'/proc/self/fd/{old.fileno()}')", "rzz")
a("os.remove('f')")
b("get('f')", "ENOENT")
for name in "first", "second":
    a(f"os.mkdir('d'), put('d/f', '{name}')")
    b("get('d/f')", name)
    a(f"os.rename('d', '{name}')")
    b(f"'{name}' in os.listdir()", "True")

# Only one of two equal renames succeeds, whether or not the new name existed.
for create, new in [("mknod", "taken")] * 2 + [("mkdir", "moved")]:
    a(f"os.{create}('task')")
    b("os.stat('task')")
    a(f"os.rename('task', '{new}')")
    b(f"os.rename('task', '{new}')", "ENOENT")
    b(f"os.stat('{new}')")

# Some filesystems, such as ext4, reuse an inode number at once. The files are not confused.
b("put('first/g', 'old'), os.stat('first/g')")
a("os.remove('first/g')")
b("put('second/g', 'new'), os.rename('second/g', 'first/g')")
a("get('first/g')", "new")
b("os.mkdir('gone'), (gone := os.open('gone', os.O_PATH))")
a("os.rmdir('gone'), os.mkdir('other'), put('other/f', 'kept')")
b("get('other/f')", "kept")
b("os.access('f', os.F_OK, dir_fd=gone)", "False")

# Appends do not overwrite each other.
for job in a, b:
    job("(log := open('log', 'ab', 0))")
for job, text in (a, b"1"), (b, b"2"), (a, b"3"):
    job(f"log.write({text}), os.fsync(log)")
assert open("log").read() == "123"

# Locks exclude each other, and bring an open file up to date.
for lock in "lockf", "flock":
    a("put('f', 'empty'), (fd := os.open('f', os.O_RDWR))")
    b("os.pread(fd := os.open('f', os.O_RDWR), 9, 0)", "b'empty'")
    a(f"{lock}(fd, LOCK_EX)")
    b(f"{lock}(fd, LOCK_SH | LOCK_NB)", "EAGAIN")
    a("os.write(fd, b'taken'), os.close(fd)")
    b(f"{lock}(fd, LOCK_EX) or os.pread(fd, 9, 0)", "b'taken'")
    b("os.close(fd)")

a.terminate()
b.stdin.close()
assert (a.wait(), b.wait()) == (-15, 0)
