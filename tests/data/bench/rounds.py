"""Usage: rounds.py BENCH-DIRECTORY. Gives the benchmark's runner rounds with known times."""

import contextlib
import importlib
import io
import json
import sys
from unittest import mock

sys.path.insert(0, sys.argv[1])
rows, run = map(importlib.import_module, ["rows", "run"])
OPTIONS = json.dumps({"scale": 1, "direction": 1, "mosrun": "mosrun"})


def measure(*attempts):
    """Each attempt has the seconds of home alone, mos's two runs, and Dask. All must be used."""
    seconds = [it for attempt in attempts for it in attempt]

    def in_process(_, name, link):
        with contextlib.redirect_stdout(io.StringIO()) as output:
            run.measure_inside(name, link, OPTIONS)
        return json.loads(output.getvalue())

    with (
        mock.patch.multiple(
            rows,
            Cluster=mock.MagicMock(),
            timed=lambda *_: ("result", seconds.pop(0), 1, 0),
            sent_mb=float,
            received_mb=float,
        ),
        mock.patch.object(run, "measure", in_process),
        mock.patch("os.getppid", lambda: 1),
    ):
        row = run.measure_round(None, "speed-primes", "lan")
    assert not seconds, seconds
    return row and row["speed-up, later"]


assert measure([12, 7, 6, 8]) == 2
assert measure([23, 12, 10, 12], [12, 5, 7, 7], [12, 8, 8, 8]) == 1.5
assert measure(*[[12, 7, 7, 5]] * 3) is None
