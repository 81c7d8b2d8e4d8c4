"""Takes steps until their count is the size of the file `limit`, and checks its memory after `stop`.

Each step replaces 256 kB, changes a few bytes of other pages, and has an effect. It first computes for
the seconds in the argument.
"""

import mmap
import os
import random
import sys
import time

STRIDE = 40_009


def noise(seed, size):
    return random.Random(seed).randbytes(size)


def step(number):
    end = time.process_time() + float(sys.argv[1])
    while time.process_time() < end:
        sum(range(20_000))
    assert not number or hot == noise(number - 1, len(hot))
    hot[:] = noise(number, len(hot))
    for index in range(number, len(warm), STRIDE):
        warm[index] ^= 1
    # These pages leave the journal, and come back with the same contents.
    if number % 16 == 0:
        passing[:] = noise(-1, len(passing))
    elif number % 16 == 3:
        assert passing[:] == noise(-1, len(passing))
        passing.madvise(mmap.MADV_DONTNEED)
    os.mkdir(f"steps/{number + 1}")


hot, warm, count = bytearray(256 << 10), bytearray(noise(-2, 512 << 10)), 0
passing = mmap.mmap(-1, 64 << 10, mmap.MAP_PRIVATE)
os.mkdir("steps")
while not os.path.exists("stop"):
    if count < os.path.getsize("limit"):
        step(count)
        count += 1
    else:
        time.sleep(0.02)
for number in range(count):
    for index in range(number, len(warm), STRIDE):
        warm[index] ^= 1
assert warm == noise(-2, len(warm)) and hot == noise(count - 1, len(hot))
print("ok")
