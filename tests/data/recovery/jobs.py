"""jobs.py KIND works until the file `stop` exists, and checks that each effect happened once."""

import concurrent.futures
import itertools
import multiprocessing
import os
import subprocess
import sys
import time

BATCH = 8
MAKEFILE = """%.o:
\techo 'int f$*(void) { return $*; }' | gcc -include stdlib.h -O2 -xc -c -o $@ -
\tnm $@ | sed 's/.* f//' >>effects; rm $@
"""
MCLAPPLY = """
task <- function(n) { Sys.sleep(0.5); cat(paste0(n, "\n"), file = "effects", append = TRUE); n * n }
done <- 0
while (done == 0 || !file.exists("stop")) {
    batch <- done + 0:39
    stopifnot(identical(unlist(parallel::mclapply(batch, task, mc.cores = 2)), batch * batch))
    done <- done + 40
}
cat(done)
"""
counter = None


def task(n):
    sum(range(300_000))
    with open("effects", "a") as file:
        file.write(f"{n}\n")
    if counter is not None:
        with counter.get_lock():
            counter.value += 1
    return n * n


def batches():
    for start in itertools.count(0, BATCH):
        yield range(start, start + BATCH)
        if os.path.exists("stop"):
            return


def run(parallel_map):
    for batch in batches():
        assert list(parallel_map(task, batch)) == [n * n for n in batch]
    assert counter is None or counter.value == batch.stop
    return batch.stop


def forking():
    global counter
    context = multiprocessing.get_context("fork")
    counter = context.Value("q")
    return context


def pool():
    with forking().Pool(2) as workers:
        return run(workers.map)


def executor():
    with concurrent.futures.ProcessPoolExecutor(2, forking()) as workers:
        return run(workers.map)


def joblib():
    from joblib import Parallel, delayed

    with Parallel(2) as workers:
        return run(lambda function, batch: workers(map(delayed(function), batch)))


def make():
    for batch in batches():
        targets = [f"{n}.o" for n in batch]
        subprocess.run(["make", "-sj2", "-f-", *targets], input=MAKEFILE, text=True, check=True)
    return batch.stop


def mclapply():
    return int(subprocess.check_output(["Rscript", "-"], input=MCLAPPLY, text=True))


def simulation():
    """Changes a fiftieth of its 500 MB between two lines."""
    cells, step = bytearray(b"\1") * (500 << 20), 0
    with open("effects", "w", 1) as log:
        while step == 0 or not os.path.exists("stop"):
            for index in range(step % 50 * 4096, len(cells), 50 * 4096):
                cells[index] += 1
            print(step, file=log)
            step += 1
            time.sleep(1)
    assert sum(cells[::4096]) == len(cells) // 4096 // 50 * (50 + step)
    return step


if __name__ == "__main__":
    count = globals()[sys.argv[1]]()
    assert sorted(map(int, open("effects"))) == list(range(count))
    print("ok")
