"""patient.py KIND handles a loss, and then waits for a child that could continue. SIGUSR1 ends that."""

import ctypes
import mmap
import os
import select
import signal
import socket
import struct
import sys
import threading

kind = sys.argv[1]
os.system("tool >/dev/null")
if os.fork():
    sys.exit(os.wait()[1] not in (0, signal.SIGUSR1))
with open("pid", "w") as file:
    print(os.getpid(), file=file)
ours, theirs = socket.socketpair()


def poll():
    while True:
        select.select([ours], [], [], 0.2)


if kind == "poll":
    threading.Thread(target=poll).start()
elif kind == "alarm":
    signal.alarm(1000)
elif kind == "socket_timeout":
    ours.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("ll", 1000, 0))
elif kind == "signal":
    signal.signal(signal.SIGUSR1, lambda *_: os._exit(0))
elif kind == "outsider" and os.fork() == 0:
    if os.fork() == 0:
        ours.close()
        theirs.recv(1)
    os._exit(0)
elif kind == "semaphore":
    with open("semaphore", "w+b") as file:
        file.truncate(32)
        semaphore = (ctypes.c_char * 32).from_buffer(mmap.mmap(file.fileno(), 32))
    libc = ctypes.CDLL(None)
    libc.sem_init(semaphore, 1, 0)
    libc.sem_wait(semaphore)
ours.recv(1)
sys.exit("the wait was interrupted")
