"""Usage: forecast.py HOOK-DIRECTORY

Gives the hook's forecast the histories of pools with four workers.
"""

import importlib
import sys

sys.path.append(sys.argv[1])
sys.modules["_mos_hook"] = sys
Forecast = importlib.import_module("_mos_warden").Forecast


def play(*updates):
    """Each has the time, the finished tasks, all tasks, and those that came one by one."""
    forecast, seen = Forecast(), []
    for now, finished, total, singles in updates:
        forecast.update(now, finished, (total, singles), 4)
        seen.append((forecast.total, forecast.end and round(forecast.end)))
    return seen


# Three rounds of 100 s. The first result of a round says nothing about the rate.
seen = play((0, 0, 12, 0), (99, 1, 12, 0), (100, 4, 12, 0), (199, 5, 12, 0))
assert seen == [(12, None), (12, None), (12, 300), (12, 300)], seen
# The next map has its own rate.
seen = play((0, 0, 8, 0), (100, 4, 8, 0), (200, 8, 48, 0), (201, 12, 48, 0))
assert seen[2:] == [(48, None), (48, 210)], seen
# The program submits a task for each result, even if only after the update.
seen = play((0, 0, 8, 8), (50, 1, 8, 8), (51, 1, 9, 9), (99, 2, 9, 9), (100, 3, 11, 11))
assert seen == [(None, None)] * 5, seen
# It has submitted all at once.
seen = play((0, 0, 12, 12), (100, 4, 12, 12), (101, 4, 12, 12))
assert seen == [(None, None), (None, None), (12, 303)], seen
# An input of unknown length.
seen = play((0, 0, None, 0), (9, 90, None, 0), (10, 99, 120, 0))
assert seen == [(None, None), (None, None), (120, None)], seen
