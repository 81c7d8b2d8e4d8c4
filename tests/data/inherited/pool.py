"""pool.py WORKERS MIB: moves a pool's workers to node 2 at once, and prints the MiB sent and resident."""
import multiprocessing
import os
import sys
import zlib

from common import fork_servers, migrate, resident, wait_until

workers, size = int(sys.argv[1]), int(sys.argv[2]) << 20
try:
    import numpy
    data = numpy.random.default_rng(1).random(size // 8)
except ImportError:
    data = os.urandom(size)


def task(_):
    barrier.wait()
    return os.getpid(), zlib.crc32(data)


context = multiprocessing.get_context("fork")
barrier = context.Barrier(workers)
with context.Pool(workers) as pool:
    at_home = dict(pool.map(task, range(workers), 1))
    sent = migrate(at_home, 2)
    assert dict(pool.map(task, range(workers), 1)) == at_home
    used = resident(2, "Anon|Shmem")
    assert used > size / 2, "the workers have left"
    print(f"{int(sent) >> 20} MiB sent, {used >> 20} MiB resident")
wait_until(lambda: not fork_servers(2))
