"""follower.py open|reopen prints the rows that its remote child has written before a loss."""

import os
import sys
import time


def wait_for(name):
    while not os.path.exists(name):
        time.sleep(0.02)


reader = open("rows", "w+")
if sys.argv[1] == "reopen":
    reader.close()
if os.fork() == 0:
    reader.close()
    with open("rows", "w", buffering=1) as rows:
        os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, 2)
        for _ in range(3):
            rows.write(os.urandom(4).hex() + "\n")
        wait_for("go")
    os._exit(0)
while os.path.getsize("rows") < 27:
    time.sleep(0.02)
with open("rows") as rows:
    print(rows.read(), end="", flush=True)
os.mkdir("waiting")
sys.exit(os.wait()[1] != 0)
