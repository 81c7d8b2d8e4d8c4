"""Usage: data.py text|thumbnails|send|return|read|write pool|dask|free

Prints its workers' PIDs. After a line of input it runs the tasks and prints their seconds, and after
another the MB of their inputs and results, and a checksum. Dask's workers do not have the files, so
its client reads and writes them. `free` is a pool with a worker for each CPU of the cluster. It repeats
the tasks for some seconds, and prints the mean.
"""

import io
import multiprocessing
import os
import sys
import tempfile
import time
import zlib
from pathlib import Path

import numpy as np
from PIL import Image

KIND, SIDE = sys.argv[1:]
TASKS = {"text": 2, "thumbnails": 2000, "send": 8, "return": 8, "read": 4, "write": 2}
WORKERS = int(os.environ.get("MOS_WORKERS", "2")) if SIDE == "free" else 2
# The `free` rows have three CPUs.
MIN_TASKS, MIN_SECONDS = (3, 7) if SIDE == "free" else (0, 0)
BATCH = 50 if KIND == "thumbnails" else 1


def floats(megabytes, seed):
    return np.random.default_rng(seed).random(megabytes * 125_000)


def make_input(number, path):
    if KIND == "send":
        return floats(20, number)
    if KIND == "read":
        with path.open("wb") as file:
            np.save(file, floats(50, number))
    elif KIND == "thumbnails":
        noise = np.random.default_rng(number).integers(256, size=(48, 64, 3), dtype="B")
        Image.fromarray(noise).resize((320, 240)).save(path, "JPEG")
    else:
        return number
    return path


def compute(source, create):
    """`create` returns the output file."""
    if KIND == "return":
        return floats(20, source)
    if KIND in ("send", "read"):
        # Dask delivers unaligned arrays, whose floats numpy adds in another order.
        return (source if KIND == "send" else np.load(source)).view(np.uint64).sum()
    with create() as output:
        if KIND == "write":
            np.save(output, floats(100, source))
        elif KIND == "text":
            for line in range(50_000):
                output.write(f"{source} {line}".ljust(199).encode() + b"\n")
        else:
            with Image.open(source) as image:
                image.thumbnail((96, 96))
                image.save(output, "JPEG")
    return 0


def with_files(source, target):
    return compute(source, lambda: target.open("wb"))


class MemoryFile(io.BytesIO):
    def close(self):
        """Keeps the contents."""


def in_memory(sources):
    results = []
    for source in sources:
        output = MemoryFile()
        source = io.BytesIO(source) if isinstance(source, bytes) else source
        results.append((compute(source, lambda it=output: it), output.getvalue()))
    return results


def run_on_dask(client, tasks):
    futures = []
    for start in range(0, len(tasks), BATCH):
        sources = [it for it, _ in tasks[start : start + BATCH]]
        sources = [it.read_bytes() if isinstance(it, Path) else it for it in sources]
        [data] = client.scatter([sources], hash=False)
        futures.append(client.submit(in_memory, data, pure=False))
    results = [it for batch in client.gather(futures) for it in batch]
    for (_, target), (_, contents) in zip(tasks, results):
        if contents:
            target.write_bytes(contents)
    return [value for value, _ in results]


def as_bytes(item):
    if isinstance(item, Path):
        return item.read_bytes() if item.exists() else b""
    return np.asarray(item).tobytes()


def report(*values):
    print(*values, flush=True)
    sys.stdin.readline()


def own_pid(_):
    time.sleep(0.1)
    return os.getpid()


def await_workers(pool):
    """A pool starts its tasks while some workers are still migrating."""
    pids = set()
    while len(pids) < WORKERS:
        pids.update(pool.map(own_pid, range(WORKERS), 1))


def main(directory):
    Image.preinit()
    floats(0, 0)
    if SIDE == "dask":
        import distributed

        client = distributed.Client(direct_to_workers=True)
        client.run(lambda: (Image.preinit(), floats(0, 0)))
    else:
        pool = multiprocessing.get_context("fork").Pool(WORKERS)
        if SIDE == "free":
            await_workers(pool)
    tasks = [
        (make_input(it, directory / f"in{it}"), directory / f"out{it}")
        for it in range(max(TASKS[KIND], MIN_TASKS))
    ]
    report(*[it.pid for it in multiprocessing.active_children()])
    began, turns = time.monotonic(), 0
    while not turns or time.monotonic() - began < MIN_SECONDS:
        if SIDE == "dask":
            values = run_on_dask(client, tasks)
        else:
            values = pool.starmap(with_files, tasks, BATCH)
        turns += 1
    report((time.monotonic() - began) / turns)
    size, checksum = 0, 0
    for data in map(as_bytes, [*values, *(it for task in tasks for it in task)]):
        size, checksum = size + len(data), zlib.crc32(data, checksum)
    print(size / 1e6, checksum, flush=True)


with tempfile.TemporaryDirectory() as scratch:
    main(Path(scratch))
