"""Usage: commands.py pool|dask TASKS

Each task writes a C program, builds it, and runs it, as the tasks of a code generator do.
"""

import multiprocessing
import subprocess
import sys
import tempfile
from pathlib import Path

SOURCE = """#include <stdio.h>
int main(void) {
    unsigned long x = SEED;
    for (int i = 0; i < 20000000; i++) x = x * 48271 % 2147483647;
    printf("%lu", x);
}
"""


def task(number):
    with tempfile.TemporaryDirectory() as scratch:
        source, program = Path(scratch, "model.c"), Path(scratch, "model")
        source.write_text(SOURCE.replace("SEED", str(number + 1)))
        subprocess.run(["gcc", "-O2", source, "-o", program], check=True)
        return int(subprocess.run([program], check=True, stdout=subprocess.PIPE).stdout)


if __name__ == "__main__":
    side, numbers = sys.argv[1], range(int(sys.argv[2]))
    if side == "dask":
        import distributed

        client = distributed.Client()
        print(sum(client.gather(client.map(task, numbers))))
    else:
        with multiprocessing.Pool() as pool:
            print(sum(pool.map(task, numbers, 1)))
