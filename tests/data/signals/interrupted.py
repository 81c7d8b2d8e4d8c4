"""interrupted.py CASE blocks in a syscall, and checks its result after mos has interrupted it."""

import ctypes
import os
import signal
import socket
import sys
import threading
import time
from pathlib import Path

DATA = b"".join(b"%7d\n" % n for n in range(25_000))


class Signalled(Exception):
    pass


def raise_signalled(*_):
    raise Signalled


def until_signal(wait):
    signal.signal(signal.SIGUSR1, raise_signalled)
    try:
        os.mkdir("ready")
        wait()
    except Signalled:
        return
    sys.exit("the wait has ended without a signal")


def until_stop():
    while not os.path.exists("stop"):
        time.sleep(0.02)


def pause():
    until_signal(signal.pause)


def read():
    until_signal(lambda: os.read(0, 1))


def read_with_cpu_timer():
    # A mover finds this obstacle only after it has paused the process.
    signal.setitimer(signal.ITIMER_VIRTUAL, 1000)
    read()
    until_stop()


def write():
    signal.signal(signal.SIGUSR1, lambda *_: None)
    os.mkdir("ready")
    count = os.write(1, DATA)
    assert count < len(DATA), "the signal has not interrupted the write"
    sys.stdout.buffer.write(DATA[count:])


def write_all():
    os.mkdir("ready")
    count = os.write(1, DATA)
    assert count == len(DATA), count


def have_effects_until_calm():
    """Ends the protection. On a busy machine, pauses can split the effects on files into bursts."""
    reader, writer = os.pipe()
    start = time.monotonic()
    while not os.path.exists("calm"):
        os.mkdir("effect")
        os.rmdir("effect")
        if time.monotonic() > start + 3:
            os.read(reader, os.write(writer, b"x"))


def read_then_write():
    # The pipe then fills in the middle of a request.
    first = os.write(1, DATA[:4096])
    os.mkdir("ready")
    have_effects_until_calm()
    os.read(0, 1)
    count = first + os.write(1, DATA[first:])
    assert count == len(DATA), count


def send_later(sender, data):
    if os.fork() == 0:
        os.read(0, 1)
        sender.send(data)
        os._exit(0)
    os.mkdir("ready")


def peek():
    server = socket.create_server(("127.0.0.1", 0))
    sender = socket.create_connection(server.getsockname())
    receiver, _ = server.accept()
    sender.send(b"part")
    send_later(sender, b"rest")
    received = receiver.recv(8, socket.MSG_WAITALL | socket.MSG_PEEK)
    os.wait()
    assert received in (b"part", b"partrest"), received


def packets():
    sender, receiver = socket.socketpair(type=socket.SOCK_DGRAM)
    send_later(sender, b"first")
    assert receiver.recv(100, socket.MSG_WAITALL) == b"first"
    until_stop()


def stream():
    sender, receiver = socket.socketpair()
    sender.send(b"part")
    send_later(sender, b"rest")
    received = receiver.recv(8, socket.MSG_WAITALL)
    assert received == b"partrest", received


def compute():
    os.mkdir("ready")
    while not os.path.exists("stop"):
        sum(range(1_000_000))


def without_main_thread(case):
    def run():
        while Path("/proc/self/stat").read_text().split()[2] != "Z":
            time.sleep(0.02)
        case()
        os._exit(0)

    def fail(error):
        sys.excepthook(*error[:3])
        os._exit(1)

    threading.excepthook = fail
    threading.Thread(target=run).start()
    sys_exit = 60
    ctypes.CDLL(None).syscall(sys_exit, 0)


if "EXIT_MAIN_THREAD" in os.environ:
    without_main_thread(globals()[sys.argv[1]])
else:
    globals()[sys.argv[1]]()
