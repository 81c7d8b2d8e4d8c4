"""Exercises file syscalls, and prints results that do not depend on the filesystem."""
import mmap, os, random, shutil, socket, tempfile


def attempt(function, *args):
    try:
        print(function.__name__, function(*args))
    except OSError as error:
        print(function.__name__, error.strerror)


os.umask(0o002)
os.makedirs("a/b")
odd = b"a/b/\xff \n"
fd = os.open(odd, os.O_CREAT | os.O_RDWR, 0o444)
os.write(fd, b"read-only")
os.ftruncate(fd, 4)
os.link(odd, "hard")
os.symlink("nowhere", "soft")
os.mkfifo("fifo")
socket.socket(socket.AF_UNIX).bind("socket")
for name in "a", "hard", "soft", "fifo", "socket":
    os.utime(name, ns=(1, -1_500_000_001), follow_symlinks=False)
    print(name, oct(os.lstat(name).st_mode), os.lstat(name).st_mtime_ns, os.access(name, os.W_OK))
print(os.path.samefile(odd, "hard"), os.fstat(fd).st_nlink, os.readlink("soft"))
attempt(os.rmdir, "a")
attempt(os.mkdir, "soft")
attempt(os.mkdir, "n" * 256)
directory = os.open("a/b", os.O_RDONLY)
os.rename("a", "c")
print(ascii(os.listdir(directory)))
os.fsync(directory)
shutil.rmtree("c")
os.remove("hard")
print(os.pread(fd, 9, 0), os.fstat(fd).st_nlink, os.fstat(directory).st_nlink)

with tempfile.TemporaryDirectory(dir=".") as many:
    for n in range(600):
        os.mknod(f"{many}/{n}")
    assert sorted(map(int, os.listdir(many))) == list(range(600))

# Random changes through several fds and mappings, compared with a copy in memory.
random.seed(1)
model = bytearray(random.randbytes(3 << 20))
writer = os.open("random", os.O_CREAT | os.O_RDWR)
os.posix_fallocate(writer, 0, 1 << 20)
os.write(writer, model)
reader, appender = os.open("random", os.O_RDONLY), os.open("random", os.O_WRONLY | os.O_APPEND)
for step in range(200):
    at, data = random.randrange(len(model)), random.randbytes(random.randrange(1, 99999))
    if step % 4 == 0:
        os.pwrite(writer, data, at)
        model[at:at + len(data)] = data
    elif step % 4 == 1:
        os.write(appender, data)
        model += data
    elif step % 4 == 2:
        del model[-len(data):]
        os.ftruncate(writer, len(model))
    else:
        with mmap.mmap(writer, 0) as memory:
            memory[at] = model[at] = step
    if step % 3 == 0:
        os.posix_fadvise(reader, 0, 0, os.POSIX_FADV_DONTNEED)
    assert os.pread(reader, 1 << 20, at) == model[at:at + (1 << 20)], step
assert open("random", "rb").read() == model
