"""Usage: workers.py numpy|pandas WORKERS

Prints its workers' PIDs. For each line of input, every worker runs one task, and the distinct results
are printed. With no workers, it prints the result itself.
"""
import multiprocessing
import sys

import numpy

kind, count = sys.argv[1], int(sys.argv[2])
data = numpy.random.default_rng(1).integers(256, size=16_000_000 if kind == "numpy" else 1000, dtype="uint8")
if kind == "pandas":
    import pandas


def task():
    return int(data.sum() if kind == "numpy" else pandas.Series(data).groupby(data % 7).sum().max())


def serve(pipe):
    while pipe.recv():
        pipe.send(task())


def results(pipes):
    for pipe in pipes:
        pipe.send(True)
    return {pipe.recv() for pipe in pipes}


def main():
    context = multiprocessing.get_context("fork" if kind == "numpy" else "spawn")
    ours, theirs = zip(*[context.Pipe() for _ in range(count)])
    for pipe in theirs:
        context.Process(target=serve, args=[pipe], daemon=True).start()
    results(ours)
    print(*[it.pid for it in multiprocessing.active_children()], flush=True)
    for _ in sys.stdin:
        print(*results(ours), flush=True)


if __name__ == "__main__":
    if count:
        main()
    else:
        print(task())
