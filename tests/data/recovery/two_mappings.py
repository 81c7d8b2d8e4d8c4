"""Writes a page of a large private mapping on node 2. When "go" exists, reads it through another."""

import mmap
import os
import time
from pathlib import Path

SIZE, AT = 24 << 20, 20 << 20
Path("data").write_bytes(b"f" * SIZE)
os.open("/proc/self/migrate", os.O_CREAT | os.O_WRONLY, 2)
with open("data", "rb") as file:
    one, other = (mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY) for _ in "12")
one[AT : AT + 1] = b"w"
os.mkdir("ready")
while not os.path.exists("go"):
    time.sleep(0.02)
found = one[AT : AT + 2], other[AT : AT + 2]
assert found == (b"wf", b"ff"), found
assert os.open("/proc/self/whereami", os.O_CREAT, 0) == 3
