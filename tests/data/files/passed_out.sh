cd $MOSIX_ROOT
head -c 20000 /dev/zero >data
cat >job.py <<'END'
import os, socket, struct
def reads():
    with open(f"/proc/{os.getpid()}/io") as file:
        return int(file.read().split()[5])
def read_remotely(fd):
    before = reads()
    os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, 2)
    while os.read(fd, 10):
        pass
    os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, 0)
    return reads() - before
own, sent = (os.open("data", os.O_RDONLY) for _ in range(2))
alone = read_remotely(own)
with socket.socket(fileno=0) as outside:
    outside.sendmsg([b"x"], [(socket.SOL_SOCKET, socket.SCM_RIGHTS, struct.pack("i", sent))])
    outside.recv(1)
shared = read_remotely(sent)
assert shared > alone + 1000, (alone, shared)
END
cat >outside.py <<'END'
import socket, subprocess, sys
crowd = "for (1..520) { fork or <STDIN>, exit } syswrite STDERR, 1; 1 while wait > 0"
with subprocess.Popen(["perl", "-e", crowd], stdin=subprocess.PIPE, stderr=subprocess.PIPE) as idle:
    idle.stderr.read(1)
    ours, theirs = socket.socketpair()
    job = subprocess.Popen(["mosrun", "-L", sys.executable, "-S", "job.py"], stdin=theirs)
    theirs.close()
    ours.recvmsg(1, 64)
    ours.send(b"x")
    sys.exit(job.wait())
END
$(python) outside.py || fail "status $?"
