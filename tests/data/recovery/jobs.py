"""jobs.py KIND works until the file `stop` exists, and checks that each effect happened once."""

import concurrent.futures
import fcntl
import itertools
import mmap
import multiprocessing
import os
import subprocess
import sys
import time

BATCH = 8
MAKEFILE = """%.o:
\techo 'int f$*(void) { return $*; }' | gcc -include stdlib.h -O2 -xc -c -o $@ -
\tnm $@ | sed 's/.* f//' >>effects; rm $@
\tflock counter sh -c 'read n <counter; printf %08d $$(expr $$n + 1) 1<>counter'
"""
MCLAPPLY = """
task <- function(n) {
    for (i in 1:2000000) n + i
    cat(paste0(n, "\n"), file = "effects", append = TRUE)
    while (!dir.create("lock", showWarnings = FALSE)) Sys.sleep(0.2)
    writeLines(format(scan("counter", quiet = TRUE) + 1), "counter")
    file.remove("lock")
    n * n
}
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
    sum(range(3_000_000))
    with open("effects", "a") as file:
        file.write(f"{n}\n")
    with open("counter", "r+") as file, mmap.mmap(file.fileno(), 8) as digits:
        fcntl.flock(file, fcntl.LOCK_EX)
        digits[:] = b"%08d" % (int(digits[:]) + 1)
    if counter is not None:
        with counter.get_lock():
            counter.value += 1
    return n * n


def task_in_child(n):
    script = "echo $0 >>effects; flock counter sh -c 'read n <counter; printf %08d $(expr $n + 1) 1<>counter'"
    sum(range(3_000_000))
    return int(subprocess.check_output(["sh", "-c", script + "; echo $(($0 * $0))", str(n)]))


def batches():
    for start in itertools.count(0, BATCH):
        yield range(start, start + BATCH)
        if os.path.exists("stop"):
            return


def run(parallel_map, task=task):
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


def commands():
    with multiprocessing.get_context("fork").Pool(2) as workers:
        return run(workers.map, task_in_child)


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
    """Changes every page of its 500 MB between two lines."""
    cells, step = bytearray(b"\1") * (500 << 20), 0
    with open("effects", "w", 1) as log:
        while step == 0 or not os.path.exists("stop"):
            for index in range(0, len(cells), 4096):
                cells[index] = (cells[index] + 1) % 256
            print(step, file=log)
            step += 1
            time.sleep(1)
    assert set(cells[::4096]) == {(1 + step) % 256} and set(cells[1::4096]) == {1}
    return step


if __name__ == "__main__":
    with open("counter", "w") as file:
        file.write("0" * 8)
    count = globals()[sys.argv[1]]()
    assert sys.argv[1] == "simulation" or int(open("counter").read()) == count
    assert sorted(map(int, open("effects"))) == list(range(count))
    print("ok")
