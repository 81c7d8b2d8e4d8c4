"""mapper.py MODE keep|unmap maps and prints the rows that its remote child has written before a loss."""

import ctypes
import mmap
import os
import sys
import time

SIZE = 27
libc = ctypes.CDLL(None)
libc.mmap.restype = ctypes.c_void_p
open("rows", "w").close()
if os.fork() == 0:
    with open("rows", "w", buffering=1) as rows:
        os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, 2)
        rows.writelines(os.urandom(4).hex() + "\n" for _ in range(3))
        while not os.path.exists("go"):
            time.sleep(0.02)
    os._exit(0)
while os.path.getsize("rows") < SIZE:
    time.sleep(0.02)
# The mmap module would keep a duplicate of the fd.
with open("rows", sys.argv[1]) as rows:
    address = libc.mmap(
        None, SIZE, mmap.PROT_READ, mmap.MAP_SHARED, rows.fileno(), None
    )
os.write(1, ctypes.string_at(address, SIZE))
if sys.argv[2] == "unmap":
    libc.munmap(ctypes.c_void_p(address), SIZE)
os.mkdir("waiting")
sys.exit(os.wait()[1] != 0)
