"""Usage: placed.py bursts|commands|counter|files|output WORKERS TASKS

Prints its workers' PIDs. After a line of input it runs the tasks and prints their seconds, and at the
end of its input a checksum.

bursts: growing bursts of up to TASKS trivial tasks, after pauses that are not counted.
commands: each task runs a command and reads its output.
counter: each task increments a shared value 20 times.
files: each task reads a small file, and writes another to the directory `output`.
output: each task writes 4 MB of text, line by line, to a file in the directory `output`.
"""

import multiprocessing
import subprocess
import sys
import time
import zlib
from pathlib import Path

# The seconds before each burst, and its share of the tasks. An allowance that pauses refill can pay for
# small bursts, and not for large ones.
BURSTS = [(3, 0.125), (2, 0.5), (2, 0.75), (2, 1), (2, 1)]


def run_command(number):
    return subprocess.check_output(["printf", "0x%x", str(number)], text=True)


def count(_):
    for _ in range(20):
        with counter.get_lock():
            counter.value += 1


def write_text(number):
    with open(f"output/{number}", "w") as file:
        file.writelines(f"{number} {line}".ljust(199) + "\n" for line in range(20_000))


def convert_file(number):
    data = Path(f"output/{number}.in").read_bytes()
    Path(f"output/{number}").write_bytes(zlib.compress(data))


def meet(_):
    barrier.wait()


kind, workers, tasks = sys.argv[1], int(sys.argv[2]), range(int(sys.argv[3]))
functions = {
    "commands": run_command,
    "counter": count,
    "files": convert_file,
    "output": write_text,
}
task = hex if kind == "bursts" else functions[kind]
for number in tasks if kind == "files" else []:
    Path(f"output/{number}.in").write_text(f"{number}\n" * 5000)
chunk_size = 50 if kind == "files" else 1
context = multiprocessing.get_context("fork")
counter = context.Value("q") if kind == "counter" else None
barrier, results, seconds = context.Barrier(workers), [], 0
with context.Pool(workers) as pool:
    pool.map(meet, range(workers), 1)
    print(*[it.pid for it in multiprocessing.active_children()], flush=True)
    sys.stdin.readline()
    for pause, share in BURSTS if kind == "bursts" else [(0, 1)]:
        time.sleep(pause)
        began = time.monotonic()
        results += pool.map(task, tasks[: round(share * len(tasks))], chunk_size)
        seconds += time.monotonic() - began
    print(seconds, flush=True)
    sys.stdin.read()
if kind in ("files", "output"):
    results = [zlib.crc32(Path(f"output/{it}").read_bytes()) for it in tasks]
elif kind == "counter":
    results = counter.value
print(zlib.crc32(repr(results).encode()))
