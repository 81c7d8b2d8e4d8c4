"""Migrates, starts a thread and forks while fds 0 to 1199 are in use. Needs mosrun -L on three nodes."""

import contextlib
import os
import threading

USED = 1200


def where():
    return os.open("/proc/self/whereami", os.O_CREAT)


def check(node):
    assert where() == node, where()
    # The listing itself has the next fd.
    assert sorted(map(int, os.listdir("/proc/self/fd"))) == list(range(USED + 1))
    for fd in range(USED, 2100):
        with contextlib.suppress(OSError):
            os.close(fd)
            raise AssertionError(f"fd {fd} was open")
    assert where() == node, where()


while os.dup(2) < USED - 1:
    pass
for node in 2, 3:
    os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, node)
    check(node)
    thread = threading.Thread(target=lambda it=node: (check(it), print("thread")))
    thread.start()
    thread.join()
if os.fork() == 0:
    check(3)
    os._exit(0)
assert os.wait()[1] == 0
os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, 0)
check(0)
