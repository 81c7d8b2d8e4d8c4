import hashlib, mmap, os, random, sys
# The same files in the same order each time, but not always used in the same way.
choice, use = random.Random(1), random.Random(int(sys.argv[1]) // 2)
kept, seen = [], hashlib.md5()
def tell(*what): seen.update(repr(what).encode())
for step in range(400):
    name = "file-%d" % choice.randrange(30)
    if use.random() < 0.05: name = "none-%d" % use.randrange(5)
    flags = os.O_RDONLY | (os.O_CLOEXEC if use.random() < 0.9 else 0)
    try: fd = os.open(name if use.random() < 0.1 else os.getcwd() + "/" + name, flags)
    except OSError as error: tell(error.errno); continue
    tell(name, fd, os.fstat(fd).st_size, os.get_inheritable(fd) if use.random() < 0.1 else None)
    how = use.randrange(12)
    if how == 0: tell(os.read(fd, 10), os.lseek(fd, 0, 1), os.read(fd, 5))
    elif how == 1: tell(os.pread(fd, 100, 50))
    elif how == 2: tell(mmap.mmap(fd, 0, prot=mmap.PROT_READ)[:100] if os.fstat(fd).st_size else None)
    elif how == 3:
        with open(name, "r+b", 0) as file: file.write(b"%d" % step)
        tell(os.read(fd, 20))
    elif how == 4: kept.append(os.dup(fd))
    elif how == 5: kept.append(fd); continue
    elif how == 6 and kept: os.close(kept.pop(use.randrange(len(kept))))
    elif how == 7 and step % 20 == 0:
        if os.fork() == 0: os._exit(len(os.read(fd, 7)))
        tell(os.wait()[1], os.read(fd, 7))
    else:
        while part := os.read(fd, 4096): tell(part)
    if use.random() < 0.02: tell(sorted(os.listdir("/proc/self/fd")))
    os.close(fd)
for fd in kept: tell(fd, os.read(fd, 9), os.fstat(fd).st_size)
print(seen.hexdigest())
