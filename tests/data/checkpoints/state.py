"""Kinds of process state for checkpoint tests. Each function creates one, and may return a probe.

    state.py KIND...    creates `ready`, waits for `go`, and fails if a probe's result has changed
"""
import _thread, ctypes, fcntl, mmap, os, select, sys, time
from _socket import *

libc, kept, top = ctypes.CDLL(None), [], os.getcwd()


def keep(it):
    kept.append(it)
    return it


def scratch(name, flags=os.O_RDWR):
    return os.open(name, flags | os.O_CREAT, 0o640)


def in_thread(action):
    done = []
    _thread.start_new_thread(lambda: (done.append(action()), time.sleep(600)), ())
    while not done:
        time.sleep(0.01)


def finally_equal(read, expected):
    """A probe that consumes the state, and so looks at it only once."""
    return lambda: read() if os.path.exists(top + "/go") else expected


def child(action=lambda: None):
    """Returns once the child has run `action`. The child exits with the job."""
    (done, is_done), (reader, writer) = os.pipe(), os.pipe()
    if (pid := os.fork()) == 0:
        action(); os.write(is_done, b"x"); os.close(writer); os.read(reader, 1); os._exit(0)
    os.read(done, 1)
    return pid


def make_zombie(pid):
    os.kill(pid, 9); os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)


def give_away(file):
    if os.getuid() == 0:
        os.chown(file, 12, 34)
    os.chmod(file, 0o4750)
    return lambda: ((it := os.stat(file)).st_uid, it.st_gid, it.st_mode)


# Restored.

def owner():
    fd = scratch("owned")
    os.unlink("owned")
    return give_away(fd)

def private_owner():
    os.mknod("private.d/file")
    return give_away("private.d/file")

def socket_file():
    keep(socket(AF_UNIX)).bind("bound")
    return give_away("bound")

def fifo():
    os.mkfifo("fifo")
    return give_away(os.open("fifo", os.O_RDWR))

def groups():
    pids = [child() for _ in range(6)]
    for member, leader in (0, 0), (1, 0), (3, 3), (2, 3), (4, 3):
        os.setpgid(pids[member], pids[leader])
    for index in 1, 3, 4, 5:
        make_zombie(pids[index])
    exited = lambda pid: os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT | os.WNOHANG)
    return lambda: [(os.getpgid(it) == os.getpgrp() or os.getpgid(it), exited(it)) for it in pids]

def peers():
    listener, client = socket(AF_UNIX), socket(AF_UNIX)
    listener.bind(""); listener.listen(); child(lambda: client.connect(listener.getsockname()))
    ends = [listener, client, socket(fileno=listener._accept()[0]), socketpair()[0],
            *socketpair(), *socketpair(AF_UNIX, SOCK_DGRAM)]
    return lambda: [it.getsockopt(SOL_SOCKET, SO_PEERCRED, 12) for it in ends]

def droppable():
    """A restart must clear it, because the vDSO keeps the state of getrandom in such memory."""
    MAP_DROPPABLE = 8
    try:
        memory = mmap.mmap(-1, 4096, MAP_DROPPABLE)
    except OSError:  # before Linux 6.11
        return None
    memory[0] = 1
    return finally_equal(lambda: memory[0], 0)

def unlinked():
    fd = scratch("unlinked")
    os.write(fd, b"data"); os.unlink("unlinked"); os.utime(fd, (1000, 1000)); os.fchmod(fd, 0o440)
    return lambda: (os.fstat(fd).st_mode, os.fstat(fd).st_mtime)

def messages():
    ours, peer = socketpair(AF_UNIX, SOCK_SEQPACKET)
    sent = [b"a", b"", b"b"]
    for message in sent:
        peer.send(message)
    peer.close()
    return finally_equal(lambda: [ours.recv(9) for _ in range(4)], sent + [b""])

def own_stdin():
    reader, writer = os.pipe()
    os.write(writer, b"input"); os.dup2(reader, 0); os.close(reader); os.close(writer)
    return finally_equal(lambda: os.read(0, 9), b"input")

def terminal():
    master, slave = os.openpty()
    os.write(slave, b"output")
    return finally_equal(lambda: os.read(master, 9), b"output")

def nice_child():
    reader, writer = os.pipe()
    if (child := os.fork()) == 0:
        os.close(writer); os.read(reader, 1); os._exit(0)
    os.setpriority(os.PRIO_PROCESS, child, 19)
    return lambda: os.getpriority(os.PRIO_PROCESS, child)

def zombie():
    if (child := os.fork()) == 0:
        os.setsid(); os._exit(0)
    os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)
    return lambda: os.getsid(child)

def server():
    listener, client, poll = socket(), keep(socket()), select.epoll()
    # Other tests could take a port of 127.0.0.1 before the restart.
    listener.bind(("127.0.0.77", 0)); listener.listen(); client.connect(listener.getsockname())
    poll.register(keep(listener)._accept()[0]); poll.register(libc.eventfd(1, 0))
    keep(socket(AF_INET, SOCK_DGRAM)).connect(listener.getsockname())
    return lambda: sorted(poll.poll(0))

def many_mappings():
    fd = scratch("mapped")
    os.write(fd, b"x")
    for _ in range(10000):
        assert libc.mmap(None, 4096, mmap.PROT_READ, mmap.MAP_PRIVATE, fd, None) != -1
    os.close(fd)


# Reported.

def reaped_leader():
    listener = keep(socket(AF_UNIX))
    listener.bind("")
    leader, member = child(listener.listen), child()
    os.setpgid(leader, leader); os.setpgid(member, leader)
    make_zombie(member); make_zombie(leader); os.waitpid(leader, 0)

def seals():
    fcntl.fcntl(os.memfd_create("m", os.MFD_ALLOW_SEALING), fcntl.F_ADD_SEALS, fcntl.F_SEAL_GROW)

def signal_io():
    fcntl.fcntl(os.pipe()[0], fcntl.F_SETOWN, os.getpid())

def stale_epoll():
    fd = libc.eventfd(0, 0)
    keep(select.epoll()).register(fd); os.dup(fd); os.dup2(libc.eventfd(0, 0), fd)

def peek_offset():
    SO_PEEK_OFF = 42
    ours, peer = keep(socketpair())
    peer.send(b"data"); ours.setsockopt(SOL_SOCKET, SO_PEEK_OFF, 2)
    return lambda: ours.getsockopt(SOL_SOCKET, SO_PEEK_OFF)

def pending_error():
    ours, peer = socketpair()
    ours.send(b"x"); peer.close()
    return finally_equal(lambda: ours.getsockopt(SOL_SOCKET, SO_ERROR) != 0, True)

def datagram():
    udp = keep(socket(AF_INET, SOCK_DGRAM))
    udp.bind(("127.0.0.1", 0)); udp.sendto(b"x", udp.getsockname())

def outside():
    os.pidfd_open(os.getppid()); os.open(f"/proc/{os.getppid()}/stat", os.O_RDONLY)

def private_mapping():
    fd = scratch("private")
    os.write(fd, b"x"); keep(mmap.mmap(fd, 1, mmap.MAP_PRIVATE))

def landlock():
    CREATE_RULESET, RESTRICT_SELF, MAKE_BLOCK = 444, 446, 1 << 11
    rules = libc.syscall(CREATE_RULESET, ctypes.byref(ctypes.c_ulong(MAKE_BLOCK)), 8, 0)
    result = libc.syscall(RESTRICT_SELF, rules, 0)
    libc.close(rules)
    return result

def optional():
    """Lists in the file `supported` what this kernel has let it change."""
    KEYCTL, SET_MEMPOLICY, PROCESS_KEYRING, MPOL_LOCAL, MCL_FUTURE = 250, 238, -2, 4, 2
    GET_ID, JOIN_SESSION = 0, 1
    results = {"the.keyring": libc.syscall(KEYCTL, GET_ID, PROCESS_KEYRING, 1),
               "session.keyring": libc.syscall(KEYCTL, JOIN_SESSION, None),
               "MCL_FUTURE": libc.mlockall(MCL_FUTURE),
               "Landlock": landlock(),
               "NUMA": libc.syscall(SET_MEMPOLICY, MPOL_LOCAL, None, 0)}
    with open("supported", "w") as file:
        print(*(name for name, result in results.items() if result >= 0), file=file)

def threads():
    CLONE_FS, PR_SET_KEEPCAPS = 0x200, 8
    in_thread(lambda: (libc.unshare(CLONE_FS), os.chdir("/")))
    os.nice(1); libc.prctl(PR_SET_KEEPCAPS, 1, 0, 0, 0)


# Refused.

def lease():
    fd = scratch("leased")
    fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_WRLCK); os.unlink("leased")
    return lambda: fcntl.fcntl(fd, fcntl.F_GETLEASE)

def io_setup():
    assert libc.syscall(206, 1, ctypes.byref(ctypes.c_ulong())) == 0

def packet():
    os.pipe2(os.O_DIRECT)

def proc():
    os.chdir("/proc/self")

def band():
    listener, client = socket(), keep(socket())
    listener.bind(("127.0.0.1", 0)); listener.listen(); client.connect(listener.getsockname())
    client.send(b"x", MSG_OOB); select.select([], [], [listener._accept()[0]])

def removed():
    os.mkdir("d"); keep(socket(AF_UNIX)).bind("d/s"); os.unlink("d/s"); os.rmdir("d")


probes = [(kind, probe, probe()) for kind in sys.argv[1:] if (probe := globals()[kind]())]
os.mknod(top + "/ready")
while not os.path.exists(top + "/go"):
    time.sleep(0.02)
for kind, probe, before in probes:
    assert (after := probe()) == before, (kind, before, after)
