"""Usage: counts.py [joblib]. Prints the set of CPU counts that a parent and its workers see."""
import multiprocessing
import os
import posix
import sys

AT_IMPORT = multiprocessing.cpu_count()


def counts():
    return {AT_IMPORT, multiprocessing.cpu_count()}


def pool_for_barrier():
    from concurrent.futures import ProcessPoolExecutor

    parties = multiprocessing.Barrier(AT_IMPORT).parties
    assert ProcessPoolExecutor()._max_workers == parties


def joblib_counts():
    count = joblib.effective_n_jobs(-1)
    for size in -1, count:
        with joblib.Parallel(size) as nested:
            assert len(nested._backend._get_pool()._pool) <= len(posix.sched_getaffinity(0)), "nested pool"
    return {count, joblib.cpu_count(), multiprocessing.cpu_count()}


if __name__ == "__main__":
    os.environ["PYTHONPATH"] = "elsewhere"
    seen = counts()
    if sys.argv[1:]:
        import joblib

        seen.update([joblib.effective_n_jobs(-1)], *joblib.Parallel(2)([joblib.delayed(joblib_counts)()]))
    else:
        for method in multiprocessing.get_all_start_methods():
            with multiprocessing.get_context(method).Pool(1) as pool:
                seen |= pool.apply(counts)
        process = multiprocessing.Process(target=pool_for_barrier)
        process.start()
        process.join()
        assert process.exitcode == 0
    assert os.environ["PYTHONPATH"] == "elsewhere"
    print(seen)
