"""Usage: tasks.py python|sort|tree pool|executor|joblib REPEATS

Prints its workers' PIDs. For each line of input, it runs four tasks on them, and prints the elapsed
and CPU seconds per task, and the results. With 0 REPEATS, it prints the number
for which a task takes one second.
"""
import multiprocessing
import sys
import time
from concurrent.futures import ProcessPoolExecutor

work, kind, repeats = sys.argv[1], sys.argv[2], int(sys.argv[3])


def step(seed):
    if work == "python":
        return sum(all(n % d for d in range(2, int(n**0.5) + 1)) for n in range(seed + 2, 20_000))
    import numpy

    data = numpy.random.default_rng(seed).random(500_000 if work == "sort" else (2000, 20))
    if work == "sort":
        return float(numpy.sort(data)[1000])
    from sklearn.tree import DecisionTreeRegressor

    return DecisionTreeRegressor(random_state=0).fit(data[:, 1:], data[:, 0]).get_depth()


def task(seed):
    began = time.thread_time()
    return [step(seed) for _ in range(repeats or 20)][-1], time.thread_time() - began


def mapper():
    if kind == "joblib":
        import joblib

        return lambda tasks: joblib.Parallel(2, batch_size=1)(map(joblib.delayed(task), tasks))
    fork = multiprocessing.get_context("fork")
    pool = fork.Pool(1) if kind == "pool" else ProcessPoolExecutor(1, fork)
    return lambda tasks: list(pool.map(task, tasks, chunksize=1))


step(0)
if repeats == 0:
    sys.exit(print(round(20 / task(0)[1])))
run = mapper()
run(range(2))
print(*[it.pid for it in multiprocessing.active_children()], flush=True)
for _ in sys.stdin:
    began = time.monotonic()
    results, seconds = zip(*run(range(4)))
    print((time.monotonic() - began) / 4, sum(seconds) / 4, results, flush=True)
