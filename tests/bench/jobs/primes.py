"""Usage: primes.py TASKS. With 30 tasks, this is the README's example."""
import sys
from multiprocessing import Pool


def count(start):
    numbers = range(start, start + 100_000)
    return sum(all(n % d for d in range(2, int(n**0.5) + 1)) for n in numbers)


def starts(tasks):
    return range(2, int(tasks) * 100_000, 100_000)


if __name__ == "__main__":
    with Pool() as pool:
        print(sum(pool.map(count, starts(sys.argv[1]))))
