"""A remote child has 20 MB in its journal and blocks. Its parent then allocates 120 MB, and waits for it."""

import os
import time

reader, writer = os.pipe()
if os.fork() == 0:
    os.open("/proc/self/migrate", os.O_CREAT | os.O_WRONLY, 2)
    data = os.urandom(20 << 20)
    with open("child", "w") as file:
        print(os.getpid(), file=file)
    os.read(reader, 1)
while not os.path.exists("grow"):
    time.sleep(0.05)
data = b"x" * (120 << 20)
os.wait()
