"""Usage: messages.py pool|executor|joblib|queue|pipes|manager COUNT

Two workers do COUNT small steps, and exchange a message for each. Prints a checksum.
"""

import multiprocessing
import sys

WORKERS = 2


def step(number):
    return sum(range(number, number + 5000)) % 1009


def serve(receive, send):
    for number in iter(receive, None):
        send(step(number))


def store(numbers, results):
    for number in numbers:
        results[number] = step(number)


def start(target, *args):
    worker = multiprocessing.Process(target=target, args=args)
    worker.start()
    return worker


def pool(count):
    with multiprocessing.Pool(WORKERS) as workers:
        return sum(workers.imap_unordered(step, range(count)))


def executor(count):
    from concurrent.futures import ProcessPoolExecutor

    with ProcessPoolExecutor(WORKERS) as workers:
        return sum(workers.map(step, range(count)))


def joblib(count):
    from joblib import Parallel, delayed

    return sum(Parallel(WORKERS, batch_size=1)(map(delayed(step), range(count))))


def queue(count):
    tasks, results = multiprocessing.Queue(), multiprocessing.Queue()
    for _ in range(WORKERS):
        start(serve, tasks.get, results.put)
    for number in [*range(count), *[None] * WORKERS]:
        tasks.put(number)
    return sum(results.get() for _ in range(count))


def pipes(count):
    pairs, total = [multiprocessing.Pipe() for _ in range(WORKERS)], 0
    for _, far in pairs:
        start(serve, far.recv, far.send)
    for first in range(0, count, WORKERS):
        for number, (near, _) in enumerate(pairs, first):
            near.send(number)
        total += sum(near.recv() for near, _ in pairs)
    for near, _ in pairs:
        near.send(None)
    return total


def manager(count):
    with multiprocessing.Manager() as server:
        results = server.dict()
        shares = [range(first, count, WORKERS) for first in range(WORKERS)]
        for worker in [start(store, it, results) for it in shares]:
            worker.join()
        return sum(results.values())


if __name__ == "__main__":
    kinds = {it.__name__: it for it in (pool, executor, joblib, queue, pipes, manager)}
    print(kinds[sys.argv[1]](int(sys.argv[2])))
