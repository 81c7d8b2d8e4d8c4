"""Usage: hold.py pool|joblib|single COUNT MEGABYTES

Each of COUNT workers allocates memory, and keeps it until the file "release" exists.
"""

import multiprocessing
import os
import sys
import time


def hold(megabytes):
    data = b"x" * (megabytes << 20)
    os.mkdir(f"holding/{os.getpid()}")
    while not os.path.exists("release"):
        time.sleep(1)
    return data.count(b"x") >> 20


if __name__ == "__main__":
    kind, count, megabytes = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
    os.makedirs("holding", exist_ok=True)
    if kind == "pool":
        with multiprocessing.Pool(count) as pool:
            sizes = pool.map(hold, [megabytes] * count, 1)
    elif kind == "joblib":
        from joblib import Parallel, delayed

        sizes = Parallel(count)(delayed(hold)(megabytes) for _ in range(count))
    else:
        sizes = [hold(megabytes)]
    os.write(1, b"%d\n" % sum(sizes))
