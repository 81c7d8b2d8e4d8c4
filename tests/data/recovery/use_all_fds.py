"""Uses every fd below the soft limit in several threads, and prints that limit at the end."""
import os, resource, threading, time

def await_stop():
    while not os.path.exists("stop"): time.sleep(0.02)

for _ in range(4): threading.Thread(target=await_stop).start()
try:
    while True: os.dup(0)
except OSError:
    os.mkdir("ready")
await_stop()
print(resource.getrlimit(resource.RLIMIT_NOFILE)[0])
