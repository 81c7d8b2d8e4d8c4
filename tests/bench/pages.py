"""The published tables. In a page, each follows a line `<!-- figures: NAME -->`, which names its function."""

import re
from pathlib import Path

from optimizations import WORKLOADS
from optimizations import table as optimization_table
from results import markdown
from rows import DATA, GAINS, MESSAGES

TOP = Path(__file__).parents[2]
MARKED_TABLE = re.compile(r"^(<!-- figures: (\w+) -->\n)(?:\|.*\n)*", re.MULTILINE)

SPEED = [
    "speed-primes:lan",
    "speed-primes:laptop",
    *(f"speed-{it}:lan" for it in ("joblib", "make", "xargs", "commands")),
    "minute-primes:lan",
]
STARTS = ["start-spawn:lan", "start-spawn:laptop"]
RATES = [
    "rate-pool:lan",
    "rate-pool:lan --no-survive",
    "rate-pool:laptop",
    "rate-joblib:lan",
    "rate-commands:lan",
    "rate-commands:lan --no-survive",
]
DATA_JOBS = {
    "data-read:lan": "read files of 50 MB",
    "data-write:lan": "write files of 100 MB",
    "data-text:lan": "write 20 MB of text, line by line",
    "data-text:laptop": "the same",
    "data-thumbnails:lan": "make 2,000 thumbnails",
    "data-send:lan": "pass arrays of 20 MB to a `Pool`",
    "data-return:lan": "return such arrays",
}
FREE = [f"free-{it}:laptop" for it in DATA if it != "send"]
CHANNELS = {
    "pool": "`Pool.imap_unordered`",
    "executor": "`ProcessPoolExecutor.map`",
    "joblib": "joblib, with `batch_size=1`",
    "queue": "two `Queue`s",
    "pipes": "a `Pipe` for each worker",
    "manager": "a `Manager`'s dictionary",
}
MEMORY = [f"memory-{it}:lan" for it in ("pool", "joblib", "xargs")]
SURVIVORS = {
    "survive-python:lan": "pure Python, `Pool`",
    "survive-python:laptop": "the same",
    "survive-tree:lan": "scikit-learn, joblib",
}
FILLS = ["fill-pool:lan", "fill-pool:laptop", "fill-xargs:lan"]
WIDE = {"wide-pool:lan": "`Pool`"}
OPERATIONS = {
    "getppid": "trivial syscall at home, against a native one, in µs",
    "getrusage": "CPU time query at home, against a native one, in µs",
    "away-getppid": "forwarded syscall, against a TCP round trip, in µs",
    "away-read": "remote reads of 64 KiB, against TCP, in MB/s",
}
# All that publish.py measures.
NAMES = [
    *SPEED,
    *(f"gain-{ms}-{kb}:{link}" for ms, kb in GAINS for link in ("lan", "laptop")),
    *STARTS,
    "import-numpy:lan",
    "bytes-8:lan",
    *RATES,
    *(f"messages-{it}:lan" for it in MESSAGES),
    *DATA_JOBS,
    *FREE,
    *MEMORY,
    *SURVIVORS,
    *FILLS,
    *(f"operation/{it}" for it in OPERATIONS),
    "crowd/all",
    *(f"optimization/{it}" for it in WORKLOADS),
    *WIDE,
]


def origin(results):
    yield "build", "virtual machine"
    yield f"`dist` of {results.build}", results.machine


def rival(results, name, unit=""):
    sides = [it for it in ("Dask", "distcc") if results.has(name, it)]
    return ", ".join(f"{it}: {results.median(name, it)}{unit}" for it in sides)


def headlines(results):
    yield "Program", "Home alone", "mos, first run", "mos, later", "Other"
    for name, program in {
        "minute-primes:lan": "`primes.py`, twice its range",
        "speed-joblib:lan": "joblib, a short job",
        "speed-make:lan": "`make`, 12 small C files",
        "start-spawn:lan": "starting eight workers that import pandas",
        "start-spawn:laptop": "the same over a link of 25 ms and 50 Mbit/s",
    }.items():
        times = [
            f"{results.median(name, it)} s" if results.has(name, it) else ""
            for it in ("home alone", "mos first", "mos later")
        ]
        yield program, *times, rival(results, name, " s")


def headline_rates(results):
    yield "Throughput", "mos", "Dask"
    for name, job in {
        "rate-pool:lan": "empty tasks a second, with 16 protected workers",
        "rate-pool:laptop": "the same over the slower link",
        "data-send:lan": "MB/s of large arrays, passed to tasks",
        "data-thumbnails:lan": "MB/s of many small files",
    }.items():
        yield job, results.median(name, "mos"), results.median(name, "Dask")


def run_time(results):
    yield "row", "home alone", "mos, first", "mos, later", "other"
    for name in SPEED:
        sides = "home alone", "mos first", "mos later"
        times = (results.with_range(name, it) for it in sides)
        yield f"`{name}`", *times, rival(results, name)


def gains(results):
    yield "task length", "data for each task", "LAN", "25 ms and 50 Mbit/s"
    for ms, kb in sorted(GAINS):
        length = f"{ms} ms" if ms < 1000 else f"{ms // 1000} s"
        data = f"{kb // 1000} MB" if kb >= 1000 else f"{kb} kB" if kb else "none"
        names = (f"gain-{ms}-{kb}:{link}" for link in ("lan", "laptop"))
        yield length, data, *(results.median(it, "CPUs, mos") for it in names)


def imports(results):
    def cell(name, side):
        seconds, sent = (results.median(name, it) for it in (side, f"MB sent, {side}"))
        return f"{seconds} s, {sent} MB sent"

    yield "row", "first", "later", "other"
    for name in STARTS:
        cells = cell(name, "mos first"), cell(name, "mos later")
        yield f"`{name}`", *cells, rival(results, name, " s")
    name = "import-numpy:lan"
    at_home = f"at home: {results.median(name, 'home alone')} s"
    yield f"`{name}`", cell(name, "first"), cell(name, "second"), at_home
    name = "bytes-8:lan"
    yield f"`{name}`", f"{results.median(name, 'all workers')} MB sent", "", ""


def outcome(percentages):
    finished = sum(map(bool, percentages))
    words = {0: "fails", len(percentages): "finishes"}
    return words.get(finished, f"finishes in {finished} of {len(percentages)} rounds")


def task_rate(results):
    yield "row", "home alone", "mos", "Dask", "after the kill"
    for name in RATES:
        yield (
            f"`{name}`",
            results.median(name, "home alone"),
            results.with_range(name, "mos"),
            results.median(name, "Dask"),
            outcome(results.values(name, "% survived")),
        )


def messages(results):
    yield "row", "the messages pass through", "first", "later"
    for kind, channel in CHANNELS.items():
        name = f"messages-{kind}:lan"
        runs = (
            results.with_range(name, f"speed-up, {it}") for it in ("first", "later")
        )
        yield f"`{name}`", channel, *runs


def data(results):
    yield "row", "job", "mos, MB/s", "Dask, MB/s", "home's CPU s/GB: mos", "Dask"
    for name, job in DATA_JOBS.items():
        speeds = (results.with_range(name, it) for it in ("mos", "Dask"))
        costs = (results.median(name, f"home s/GB, {it}") for it in ("mos", "Dask"))
        yield f"`{name}`", job, *speeds, *costs


def free_placement(results):
    yield "row", "speed-up"
    for name in FREE:
        yield f"`{name}`", results.with_range(name, "speed-up")


def memory(results):
    yield "row", "remote workers", "home's peak, MB"
    for name in MEMORY:
        figures = "remote workers", "home MB, peak"
        yield f"`{name}`", *(results.median(name, it) for it in figures)


def node_failures(results):
    yield "row", "task", "without, %", "with, %", "kB per task", "resumed after, s"
    for name, task in SURVIVORS.items():
        sides = "without", "with"
        shares = (results.with_range(name, f"outside {it}, %") for it in sides)
        others = (results.median(name, it) for it in ("kB per task", "resumed"))
        yield f"`{name}`", task, *shares, *others


def filling(results):
    yield "row", "first", "later", "MB sent, first"
    for name in FILLS:
        figures = "first", "later", "MB sent, first"
        yield f"`{name}`", *(results.median(name, it) for it in figures)


def wide_pools(results):
    units = {
        "workers": "",
        "start, s": " s",
        "home's CPU, ms": " ms",
        "MB sent": " MB",
        "steady kB sent": " kB/s",
        "steady kB received": " kB/s",
    }
    yield "pool", "workers", "start", "CPU time", "sent", "then sent", "then received"
    for name, pool in WIDE.items():
        yield pool, *(results.median(name, it) + unit for it, unit in units.items())


def operations(results):
    yield "name", "operation", "mos", "baseline"
    for name, operation in OPERATIONS.items():
        sides = (results.median(f"operation/{name}", it) for it in ("mos", "baseline"))
        yield f"`{name}`", operation, *sides


def crowd(results):
    yield "job", "alone", "beside another user's", "beside the same user's"
    for job, description in {
        "pool": "a `Pool` under `--workers`",
        "readers": "20 remote programs in turn, which read a file on stdin in small pieces",
    }.items():
        figures = (f"{job} {it}" for it in ("none", "root", "own"))
        yield description, *(results.median("crowd/all", it) for it in figures)


def optimizations(results):
    return optimization_table(results)


def render(name, results):
    return markdown(globals()[name](results))


def outdated(results):
    """The new text of each page whose tables differ from the results."""
    found = {}
    for page in TOP / "README.md", *TOP.glob("docs/**/*.md"):
        old = page.read_text()
        new = MARKED_TABLE.sub(lambda it: it[1] + render(it[2], results), old)
        if new != old:
            found[page] = new
    return found
