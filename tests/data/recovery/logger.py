"""logger.py MODE MEGABYTES changes all its memory before each line that it writes to `log`.

It pauses after as many lines as the file `limit` has bytes, and ends when `stop` exists. MODE is that of
open(), or `reopen` to open the log for each line.
"""

import os
import sys
import time

mode, size, step = sys.argv[1], int(sys.argv[2]) << 20, 0
cells, log = bytearray(size), open("log", "w" if mode == "w" else "a", 1)
while True:
    if step < os.path.getsize("limit"):
        assert cells.count(step) == size
        step += 1
        cells = bytearray([step]) * size
        print(step, file=open("log", "a") if mode == "reopen" else log)
    elif os.path.exists("stop") and step == os.path.getsize("limit"):
        break
    else:
        time.sleep(0.02)
