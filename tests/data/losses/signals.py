"""Forked workers with inherited memory and every disposition of SIGTERM. They run until the file
"stop" exists, and fail if a signal has reached them."""
import os
import signal
import threading
import time

SIGNALS = {signal.SIGTERM, signal.SIGHUP}
data = os.urandom(1 << 20) * 32
expected = hash(data[1:])


def work(kind):
    if kind == "handles":
        for number in SIGNALS | {signal.SIGCONT}:
            signal.signal(number, lambda *_: os._exit(1))
    elif kind in ("blocks", "waits"):
        signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
    os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, 2)
    if kind == "computes":
        threading.Thread(target=threading.Event().wait, daemon=True).start()
    os.write(1, b"%d\n" % os.getpid())
    while not os.path.exists("stop"):
        if kind == "waits":
            assert not signal.sigtimedwait(SIGNALS, 0.3)
        elif kind == "computes":
            sum(range(1000000))
        else:
            time.sleep(0.3)
    assert not signal.sigpending() and hash(data[1:]) == expected
    os._exit(0)


children = [os.fork() or work(kind) for kind in ("handles", "blocks", "waits", "computes")]
assert [os.waitpid(pid, 0)[1] for pid in children] == [0] * 4
