"""software.py SCENARIO NODE: a child on NODE (0: native) uses a package that its parent has read."""

import compileall
import ctypes
import fcntl
import importlib
import mmap
import os
import py_compile
import re
import signal
import subprocess
import sys
import time
import zlib
from pathlib import Path

COUNT = 200
NODE = int(sys.argv[2])
libc = ctypes.CDLL(None)


def path(n):
    return f"lib/package/{n % 10}/{n}"


def read(name):
    try:
        with open(name, "rb") as file:
            return file.read()
    except OSError as error:
        return error.strerror


def migrate(node):
    if NODE:
        assert libc.open(b"/proc/self/migrate", os.O_WRONLY | os.O_CREAT, node) == 0


def logged(text):
    return Path(os.environ["MOS_LOG_FILE"]).read_text(errors="replace").count(text)


def opens():
    return logged("opened from the manifest")


def wait_until(condition):
    while not condition():
        time.sleep(0.005)


def compile_library(name, value):
    source = f"int value(void) {{ return {value}; }}".encode()
    subprocess.run(["gcc", "-shared", "-fPIC", "-xc", "-o", name, "-"], input=source, check=True)


def install():
    Path("conda-meta").mkdir()
    for n in range(COUNT):
        Path(path(n)).parent.mkdir(parents=True, exist_ok=True)
        Path(path(n)).write_text(f"{n}\n" * n)
    Path("lib/package/index").write_text("index")
    os.symlink("../package/./3/", "lib/package/link")
    os.symlink("nowhere", "lib/package/dangling")
    os.symlink("loop", "lib/package/loop")
    mark_as_read("lib")


def mark_as_read(directory):
    names = [it for it in Path(directory).rglob("*") if it.is_file()]
    # A read shows only once the clock has advanced.
    wait_until(lambda: all(read(it) is not None and is_marked(it.stat()) for it in names))


def is_marked(status):
    return status.st_atime_ns > status.st_ctime_ns or os.statvfs(".").f_flag & os.ST_NOATIME


def warm_up():
    """Makes enough requests for the host to connect."""
    for _ in range(20):
        os.getppid()
        read("lib/package/index")
    for n in range(COUNT):
        read(path(n))


def start(work):
    """Runs `work` in a remote child, which must still be remote when it begins."""
    if pid := os.fork():
        return pid
    migrate(NODE)
    warm_up()
    assert not NODE or libc.open(b"/proc/self/whereami", 0) == NODE
    work()
    sys.stdout.flush()
    os._exit(0)


def finish(pid):
    assert os.waitpid(pid, 0)[1] == 0
    assert not NODE or opens() >= COUNT, "the manifest was not used"


def describe():
    """The results depend on inode numbers and times, so they are compared within one run."""
    results = []
    names = "index index/ index/x link link/ link/3 link/../4/4 dangling loop none none/x INDEX . .. 3//3"
    for name in [f"lib/package/{it}" for it in names.split()] + [path(n) for n in range(0, COUNT, 23)]:
        for call in (os.stat, os.lstat, os.readlink, os.listdir, read):
            try:
                result = call(name)
            except OSError as error:
                result = error.errno
            if isinstance(result, os.stat_result):
                result = (*result[:7], result.st_mtime_ns, result.st_ctime_ns, result.st_blocks)
            results.append(result)
        results += [os.access(name, mode) for mode in (os.F_OK, os.R_OK, os.W_OK, os.X_OK)]
    fds = [os.open(path(n), os.O_RDONLY) for n in range(100, 106)]
    results += [(fd, os.read(fd, 5), os.lseek(fd, -3, os.SEEK_END)) for fd in fds]
    os.close(fds.pop(1))
    fds.append(os.open(path(110), os.O_RDONLY | os.O_NONBLOCK))
    results.append(os.read(fds[-1], 7))
    os.getppid()
    for fd in fds:
        results += [fd, os.read(fd, 9), fcntl.fcntl(fd, fcntl.F_GETFL), os.get_inheritable(fd)]
        os.close(fd)
    return results


def package():
    install()
    expected = describe()
    finish(start(lambda: print([it for it in zip(expected, describe()) if it[0] != it[1]])))


def replaced():
    os.makedirs("lib/package")
    compile_library("lib/package/a.so", 1)
    compile_library("new.so", 2)
    install()
    is_replaced = []
    signal.signal(signal.SIGUSR1, lambda *_: is_replaced.append(True))
    ready, tell = os.pipe()

    def work():
        os.write(tell, b"x")
        os.read(go, 1)
        library = ctypes.CDLL("lib/package/a.so")
        fd = os.open(path(100), os.O_RDONLY)
        first = os.read(fd, 4)
        if not NODE:
            os.write(tell, b"x")
        # A request would make the deputy open the files.
        while not is_replaced:
            pass
        migrate(1)
        print(first, os.read(fd, 4), library.value(), read(path(100)))

    go, release = os.pipe()
    pid = start(work)
    os.read(ready, 1)
    before = opens() if NODE else 0
    os.write(release, b"x")
    wait_until(lambda: opens() >= before + 2 if NODE else os.read(ready, 1))
    Path("new").write_text("new")
    os.rename("new", path(100))
    os.rename("new.so", "lib/package/a.so")
    os.kill(pid, signal.SIGUSR1)
    finish(pid)


def in_turns(changes, look):
    """The child calls `look` before and after each of the parent's changes."""
    (ready, tell), (go, release) = os.pipe(), os.pipe()

    def work():
        for _ in changes:
            print(look(), flush=True)
            os.write(tell, b"x")
            os.read(go, 1)
        print(look())

    pid = start(work)
    for change in changes:
        os.read(ready, 1)
        change()
        os.write(release, b"x")
    finish(pid)


def mapped():
    install()
    mappings = {}

    def store(n, value):
        if n not in mappings:
            with open(path(n), "r+b") as file:
                mappings[n] = mmap.mmap(file.fileno(), 0)
        mappings[n][0] = value

    # One file is mapped before the survey, and one after it.
    store(1, 64)
    wait_until(lambda: read(path(1)) and is_marked(os.stat(path(1))))
    changes = [lambda n=n, value=value: store(n, value) for value in b"abc" for n in (1, 2)]
    in_turns(changes, lambda: [read(path(n)) for n in (1, 2, 1, 2)])


def examined():
    """The manifest has only the status of these files. Reads leave their entries, and stores do not."""
    names = [f"project/{n}.py" for n in range(20)]
    os.makedirs("project/__pycache__")
    for name in names:
        Path(name).write_text("text")
    install()
    mark_as_read("project")
    misses, mappings, times = [], [], set()

    def look():
        for _ in range(2):
            found = {os.stat(it).st_mtime_ns for it in names}
        misses.append(logged("not in the manifest: project/"))
        assert len(misses) < 5 or misses[0] == misses[2], misses
        is_new = not found <= times
        times.update(found)
        return is_new

    def read_all():
        assert all(read(it) == b"text" for it in names)

    def map_one():
        with open(names[3], "r+b") as file:
            mappings.append(mmap.mmap(file.fileno(), 0))

    def store():
        mappings[0][0] = 64

    in_turns([read_all, read_all, map_one, store], look)


def locked():
    install()

    def is_free():
        probe = f"import fcntl; fcntl.lockf(open('{path(5)}', 'r+'), fcntl.LOCK_EX | fcntl.LOCK_NB)"
        return subprocess.run([sys.executable, "-c", probe], stderr=subprocess.DEVNULL).returncode == 0

    files = []

    def look():
        if files:
            return read(path(5))
        files.append(open(path(5), "rb"))
        return fcntl.lockf(files[0], fcntl.LOCK_SH)

    # Opening the file for writing ends its entry, so the first probe comes after the second open.
    in_turns([lambda: None, lambda: print(is_free(), flush=True)], look)


def renewed_together():
    """Two children use each other's renewals, and each still sees a change."""
    install()
    name = "lib/value"
    write_marked(name)
    mark_as_read("lib")
    ready, tell = os.pipe()

    def work():
        old = [read(name) for _ in range(3)][-1]
        os.write(tell, b"x")
        while read(name) == old:
            pass
        print(read(name))

    pids = [start(work) for _ in range(2)]
    for _ in pids:
        os.read(ready, 1)
    before, updates = logged("another host has renewed"), logged("update with")
    wait_until(lambda: not NODE or logged("another host has renewed") > before or logged("update with") > updates + 80)
    print(not NODE or logged("another host has renewed") > before, flush=True)
    Path("new").write_text("new")
    os.rename("new", name)
    for pid in pids:
        finish(pid)


def directory_of_sibling():
    """A child that relies on another host's renewals must still see that its working directory was renamed."""
    install()
    name, (ready, tell) = os.path.abspath(path(7)), os.pipe()
    before, after = (f"{os.environ['MOSIX_ROOT']}/{it}{NODE}" for it in ["before", "after"])
    os.mkdir(before)

    def spin(seconds):
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            pass

    def renew():
        while True:
            os.stat(name)
            spin(0.02)

    def watch():
        os.chdir(before)
        os.write(tell, b"x")
        for _ in range(100):
            spin(0.3)
            os.stat(name)
            if os.getcwd() == after:
                return print("renamed")

    renewer, watcher = start(renew), start(watch)
    os.read(ready, 1)
    updates = logged("update with")
    wait_until(lambda: not NODE or logged("update with") > updates + 4)
    os.rename(before, after)
    finish(watcher)
    os.kill(renewer, signal.SIGKILL)
    os.waitpid(renewer, 0)


def renewed():
    """The child makes no request, so only its periodic renewals show it a change and a new working directory."""
    os.mkdir("before")
    os.chdir("before")
    install()
    (ready, tell), name = os.pipe(), os.path.abspath("../lib/value")
    os.mkdir("../conda-meta")
    write_marked(name)
    mark_as_read("../lib")

    def work():
        old = [read(name) for _ in range(3)][-1]
        os.write(tell, b"x")
        while read(name) == old:
            pass
        os.write(tell, b"x")
        while os.getcwd().endswith("before"):
            read(path(7))
        print(read(name), read(path(7)))

    def await_renewals():
        os.read(ready, 1)
        ahead, updates = logged("manifest ahead"), logged("update with")
        wait_until(lambda: not NODE or logged("manifest ahead") > ahead + 2 or logged("update with") > updates + 40)
        return not NODE or logged("manifest ahead") > ahead

    pid = start(work)
    print(await_renewals(), flush=True)
    Path("new").write_text("new")
    os.rename("new", name)
    print(await_renewals(), flush=True)
    os.rename("../before", "../after")
    finish(pid)


def killed():
    install()

    def kill_service():
        ours = services()
        assert bool(ours) == bool(NODE)
        for pid in ours:
            os.kill(pid, signal.SIGKILL)
        Path(path(7)).write_text("changed")

    in_turns([kill_service], lambda: (warm_up(), read(path(7)), read(path(8))))


def credentials():
    os.makedirs("lib/package/3", 0o700)
    install()

    def work():
        print(read(path(3)))
        os.seteuid(65534)
        print(read(path(3)), os.path.exists(path(13)))
        os.seteuid(0)
        print(read(path(3)))

    finish(start(work))


def imported():
    """Python reads the source of each module too, as in a conda environment. A second run installs nothing."""
    root = Path("lib/site-packages").absolute()
    modules = [f"big.part{n % 20}.module{n}" for n in range(COUNT)]
    if not root.exists():
        for n, name in enumerate(modules):
            source = root / f"{name.replace('.', '/')}.py"
            source.parent.mkdir(parents=True, exist_ok=True)
            source.write_text(f"value = {n}")
            for directory in source.parents[0], source.parents[1]:
                (directory / "__init__.py").touch()
        compileall.compile_dir(root, quiet=1, invalidation_mode=py_compile.PycInvalidationMode.CHECKED_HASH)
        install()

    def work():
        sys.path.insert(0, str(root))
        print(sum(importlib.import_module(name).value for name in modules))
        misses = logged(f"not in the manifest: {root}")
        assert misses < 10, f"{misses} misses"

    finish(start(work))


def stored_files():
    """The files in the memory of the server's cache, from which it also fills its disk."""
    pid = int(Path(os.environ["MOS_PLAYGROUND"], f"node-{NODE}/etc/mosix/var/mosd.pid").read_text())
    contents = (read(it) for it in Path(f"/proc/{pid}/fd").iterdir() if it.is_file())
    return [it for it in contents if isinstance(it, bytes)]


def stored_markers():
    found = (re.findall(rb"<marker ([\w./-]+)>", it) for it in stored_files())
    return {name.decode() for names in found for name in names}


def write_marked(name, suffix=""):
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).write_text(f"<marker {name}{suffix}>")


def unopened():
    """A second run installs nothing."""
    directories = ["project", "project/lib", "project/lib/a", "project/include", "editable"]
    used = [f"{it}/used.py" for it in directories]
    if not Path("project").exists():
        for directory in directories:
            for name in "used.py", "examined.py", "other.py", "b/__pycache__/other.pyc":
                write_marked(f"{directory}/{name}")
        write_marked("lib/package/private.py")
        os.chmod("lib/package/private.py", 0o600)
        os.chmod("lib/package", 0o755)
        write_marked("lib/package/restricted/key")
        os.chmod("lib/package/restricted/key", 0o600)
        os.chmod("lib/package/restricted", 0o700)
        os.symlink("../../editable", "lib/package/editable")
        os.symlink("../../project/other.py", "lib/package/other.py")
        install()
        mark_as_read(".")

    def work():
        os.stat("lib/package/other.py")
        read("lib/package/editable/used.py")
        for _ in range(20):
            for directory in directories:
                os.stat(f"{directory}/examined.py")
                read(f"{directory}/used.py")
        before = opens()
        print([read(it) for it in used])
        assert not NODE or opens() >= before + len(used), "used files are not in the manifest"

    finish(start(work))
    assert not NODE or stored_markers() == set(used), stored_markers()


def selected():
    """A backup has read the files that the job does not use, and nothing has read the others."""
    root = Path("lib/site-packages").absolute()
    install()
    used = ["app/__init__.py", "other.py", *(f"app/part{n % 5}/m{n}.py" for n in range(40))]
    same_piece = ["app/lazy.py"]
    unused = ["app/tests/test_all.py", "app/part1/table.dat", "unrelated.py"]
    texts = {f"app/part{n}/__init__.py": "".join(f"from . import m{m}\n" for m in range(n, 40, 5)) for n in range(5)}
    texts["app/__init__.py"] = "import other\nfrom . import (part0, part1,\n part2, part3, part4)\ndef f():\n from . import lazy\n"
    for name in {*used, *same_piece, *unused, *texts}:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(f"{texts.get(name, '')}text = '<marker {name}>'")
    wait_until(lambda: all(read(root / it) and is_marked((root / it).stat()) for it in unused))

    def work():
        sys.dont_write_bytecode = True
        sys.path.insert(0, str(root))
        print(importlib.import_module("app").part4.m39.text)
        misses = logged(f"not in the manifest: {root}/")
        assert misses < 5, f"{misses} misses"

    finish(start(work))
    expected = {*used, *same_piece, *texts}
    assert not NODE or stored_markers() == expected, stored_markers() ^ expected


def ordered():
    """Imports 8 MB of modules in steps of $STEP. Prints the misses, and the server's packs of these modules."""
    root, count = Path("lib/site-packages").absolute(), 80
    modules = [f"big.part{n % 4}.module{n}" for n in range(count)]
    if not root.exists():
        install()
        for n, name in enumerate(modules):
            source = root / f"{name.replace('.', '/')}.py"
            source.parent.mkdir(parents=True, exist_ok=True)
            source.write_text(f"value = {n}  # <marker {name}>{' ' * 100_000}")
            for directory in source.parents[0], source.parents[1]:
                (directory / "__init__.py").touch()

    def work():
        sys.dont_write_bytecode = True
        sys.path.insert(0, str(root))
        before, step = logged(f"not in the manifest: {root}/"), int(os.environ["STEP"])
        for n in range(0, count * step, step):
            assert importlib.import_module(modules[n % count]).value == n % count
        print(logged(f"not in the manifest: {root}/") - before)

    finish(start(work))
    packs = [it for it in stored_files() if b"<marker big." in it]
    assert stored_markers() == set(modules) and max(map(len, packs)) <= 2 << 20
    print(sorted(zlib.crc32(it) for it in packs))


def dependencies():
    """Uses a package, and then $FILES. Prints those that the manifest has lacked."""
    site = "lib/site-packages"
    if not Path("lib").exists():
        for name in "lib/a.so", "lib/b.so", "lib/table", "lib/own/c.so", "project/d.so", f"{site}/x.pth", f"{site}/app/m.py":
            write_marked(name)
        os.chmod("lib", 0o755)
        os.chmod("lib/own", 0o700)
        install()

    def work():
        os.listdir(site)
        read(f"{site}/x.pth")
        read(f"{site}/app/m.py")
        for name in os.environ["FILES"].split():
            read(name)

    start_of_log = len(read(os.environ["MOS_LOG_FILE"]))
    finish(start(work))
    log = read(os.environ["MOS_LOG_FILE"])[start_of_log:].decode(errors="replace")
    print(*sorted(set(re.findall(r"not in the manifest: (?:lib|project)\S*/(\w+\.so|table|x.pth)", log))))


def metadata():
    for n in range(50):
        write_marked(f"lib/site-packages/p{n}.dist-info/METADATA")
        write_marked(f"lib/site-packages/p{n}.dist-info/RECORD")
    install()
    names = [f"lib/site-packages/p{n}.dist-info/METADATA" for n in range(50)]

    def work():
        print([(sorted(os.listdir(os.path.dirname(it))), read(it)) for it in names])
        misses = logged("not in the manifest: lib/site-packages")
        assert misses < 8, f"{misses} misses"

    finish(start(work))
    assert not NODE or stored_markers() == set(names)


def services():
    root = f"MOSIX_ROOT={os.environ['MOSIX_ROOT']}\0".encode()
    pids = subprocess.run(["pgrep", "-x", "mos-software"], capture_output=True).stdout.split()
    environments = {int(it): read(f"/proc/{int(it)}/environ") for it in pids}
    return [pid for pid, it in environments.items() if isinstance(it, bytes) and root in it]


def zones():
    """Debian's pytz reads every time zone on import. A quarter of them are links."""
    install()

    def work():
        count = len(importlib.import_module("zoneinfo").available_timezones())
        print(count)
        misses = logged("not in the manifest: /usr/share/zoneinfo")
        assert misses < count // 5 and bool(misses) == bool(NODE), f"{misses} misses"

    finish(start(work))


def watches():
    """Prints the number of services, and that of their watches."""
    infos = [it for pid in services() for it in Path(f"/proc/{pid}/fdinfo").iterdir()]
    lines = [line for it in infos for line in read(it).splitlines()]
    print(len(services()), sum(it[:7] == b"inotify" for it in lines))


def follow():
    """For each line of input, prints a file and whether the manifest was used."""

    def work():
        while sys.stdin.readline():
            before = opens()
            warm_up()
            print(read(path(7)).split()[0].decode(), opens() > before + COUNT // 2, flush=True)

    finish(start(work))


def unlisted():
    """Some filesystems have such names in every directory, and list none of them."""
    install()

    def work():
        for name, is_known in ("none", True), (".snap", False), ("~snapshot", False):
            warm_up()
            print(os.path.exists(f"lib/package/3/{name}"))
            assert not NODE or is_known != bool(logged(f"not in the manifest: lib/package/3/{name}")), name

    finish(start(work))


def uncopied():
    names = [f"lib/package/large/{n}.dat" for n in range(100)]
    os.makedirs("lib/package/large")
    for name in names:
        Path(name).write_bytes(os.urandom(100 << 10))
    install()
    finish(start(lambda: print(sum(len(read(it)) for it in names))))
    if NODE:
        [pid] = services()
        files = [it for it in Path(f"/proc/{pid}/fd").iterdir() if "memfd:" in os.readlink(it)]
        assert sum(it.stat().st_size for it in files) < 1 << 20
        anonymous = re.search(r"RssAnon:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())
        assert int(anonymous[1]) < 6 << 10, anonymous[0]


def remembered():
    """Prints whether 4 MB of old files are read correctly, and how many MB the service has read."""
    names = [f"lib/package/large/{n}.dat" for n in range(40)]
    if not Path("lib").exists():
        os.makedirs("lib/package/large")
        for name in names:
            Path(name).write_bytes(os.urandom(100 << 10))
        install()
    wait_until(lambda: all(time.time() > os.stat(it).st_ctime + 4 for it in names))
    expected = [read(it) for it in names]
    finish(start(lambda: print([read(it) for it in names] == expected)))
    [pid] = services()
    print(int(Path(f"/proc/{pid}/io").read_text().split()[1]) >> 20)


def skipped():
    """Processes stop early in a directory, and in a sequence that an earlier one has completed."""
    install()
    for n in range(60):
        write_marked(f"data/{n}")

    def scan(count):
        for name in os.listdir("data")[:count]:
            read(f"data/{name}")

    names = [f"data/{it}" for it in os.listdir("data")]
    for count in 40, 41:
        finish(start(lambda count=count: scan(count)))
    for name in names[30:]:
        write_marked(name, ".new")
    for count in 30, 29:
        finish(start(lambda count=count: scan(count)))
    assert not NODE or set() < stored_markers() <= set(names[:41]), stored_markers() - set(names[:41])


globals()[sys.argv[1]]()
