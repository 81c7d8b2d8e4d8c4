"""Usage: warned_job.py SIGNAL...

Prints each of these signals that arrives. When warned.end exists, migrates home and to node 2.
"""

import ctypes
import os
import signal
import sys
import time

libc = ctypes.CDLL(None)
for name in sys.argv[1:]:
    signal.signal(
        signal.Signals[f"SIG{name}"],
        lambda *_, name=name: os.write(1, f"{name}\n".encode()),
    )
print("on", libc.open(b"/proc/self/whereami", 0), flush=True)
while not os.path.exists("warned.end"):
    time.sleep(0.05)
print("on", libc.open(b"/proc/self/whereami", 0))
for node in 1, 2:
    assert libc.open(b"/proc/self/migrate", os.O_WRONLY | os.O_CREAT, node) == 0
