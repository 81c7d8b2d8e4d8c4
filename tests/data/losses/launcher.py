"""Usage: launcher.py plain|controlling COMMAND...

Runs a command with its output on a new pseudoterminal, and copies that output.
"""

import contextlib
import fcntl
import os
import sys
import termios
import tty

master, slave = os.openpty()
tty.setraw(slave)
if (child := os.fork()) == 0:
    os.dup2(slave, 1)
    if sys.argv[1] == "controlling":
        os.setsid()
        fcntl.ioctl(1, termios.TIOCSCTTY, 0)
    os.execvp(sys.argv[2], sys.argv[2:])
os.close(slave)
with contextlib.suppress(OSError):
    while data := os.read(master, 4096):
        os.write(1, data)
sys.exit(os.waitpid(child, 0)[1] != 0)
