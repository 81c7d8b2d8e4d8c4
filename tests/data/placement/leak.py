"""Grows steadily to 150 MB once the file "go" exists, and then sleeps."""

import os
import time

while not os.path.exists("go"):
    time.sleep(0.05)
kept = []
for _ in range(140):
    kept.append(b"x" * (1 << 20))
    time.sleep(0.1)
time.sleep(1000)
