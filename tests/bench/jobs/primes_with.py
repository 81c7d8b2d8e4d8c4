"""Usage: primes_with.py dask|joblib|joblib-dask TASKS. Runs the tasks of primes.py with another library."""
import sys

from primes import count, starts

library, tasks = sys.argv[1:]
if library != "joblib":
    import distributed

    client = distributed.Client()
if library == "dask":
    print(sum(client.gather(client.map(count, starts(tasks)))))
else:
    import joblib

    with joblib.parallel_backend("loky" if library == "joblib" else "dask"):
        print(sum(joblib.Parallel(n_jobs=-1)(map(joblib.delayed(count), starts(tasks)))))
