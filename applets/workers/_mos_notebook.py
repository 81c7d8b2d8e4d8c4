"""%mos: shows the live view of the kernel's job in a cell's output, which a thread keeps up to date."""

from __future__ import annotations

import json
import os
import socket
import struct
import threading
from contextlib import suppress
from html import escape

from IPython.core.error import UsageError
from IPython.display import display

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    # A JobView or LaneView of src/wire/job_view.rs.
    View = dict[str, Any]

INTERVAL_SECONDS, TIMEOUT_SECONDS = 2, 3
# The colours of a report.
STATES = {
    "computing": "#3b7ddd",
    "waiting for a CPU": "#a9c9f5",
    "waiting for home": "#f2a63b",
    "sleeping or idle": "#8884",
}
LOSS = "#e02424"
# Ends the updates of the present output.
stop = threading.Event()


def fetch(pid: int) -> View:
    with socket.socket(socket.AF_UNIX) as warden:
        warden.settimeout(TIMEOUT_SECONDS)
        warden.connect(f"\0mos-job-{pid}")
        # Any user can bind any abstract name.
        peer = warden.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)
        if struct.unpack("iII", peer)[1] != os.getuid():
            raise ConnectionRefusedError
        with warden.makefile("rb") as stream:
            view: View = json.load(stream)
    return view


def find_job() -> int | None:
    """The job's first process is the kernel, or a program that has started it."""
    pid = os.getpid()
    while pid > 1:
        with suppress(ConnectionRefusedError):
            with suppress(socket.timeout, ValueError):
                fetch(pid)
            return pid
        with open(f"/proc/{pid}/stat", "rb") as stat:
            pid = int(stat.read().rpartition(b")")[2].split()[1])
    return None


def duration(seconds: float) -> str:
    if seconds < 120:
        return f"{seconds:.0f} s"
    return f"{seconds / 60:.0f} min" if seconds < 7200 else f"{seconds / 3600:.1f} h"


def progress(job: View) -> str:
    if not job["hosts"]:
        return "measuring"
    busy = sum(it["busy_cpus"] for it in job["hosts"])
    text = f"{busy:.1f} of {job['available_cpus']} CPUs busy"
    if total := job.get("total_tasks"):
        text += f", {job['tasks'] or 0} of {total} tasks finished"
    elif job["tasks"]:
        text += f", {job['tasks']} tasks finished"
    if left := job.get("seconds_left"):
        text += f", about {duration(left)} left"
    return text


def row(name: str, lanes: list[View], least_top: int, height: int) -> str:
    steps = range(len(lanes[0]["workers"]))
    edges = [[0.0 for _ in steps]]
    for key in "computing", "waiting_for_cpu", "waiting_for_home":
        edges.append([edges[-1][at] + sum(it[key][at] for it in lanes) for at in steps])
    present = [sum(it["workers"][at] for it in lanes) for at in steps]
    edges.append(list(map(max, edges[-1], present)))
    top, shapes = max(1, least_top, *edges[-1]), ""
    for colour, edge in zip(reversed(STATES.values()), reversed(edges)):
        outline = "".join(f"V{100 - 100 * it / top:.0f}h1" for it in edge)
        shapes += f'<path fill="{colour}" d="M0,100{outline}V100Z"/>'
    losses = "".join(f"M{at},0h.5V100h-.5Z" for it in lanes for at in it["losses"])
    return (
        f'<div>{escape(name)}</div><svg viewBox="0 0 {len(steps)} 100" width="100%" '
        f'height="{height}" preserveAspectRatio="none">{shapes}'
        f'<path fill="{LOSS}" d="{losses}"/></svg><div>0 to {top:.0f}</div>'
    )


def timeline(job: View) -> str:
    lanes = job.get("lanes")
    if not (lanes and lanes[0]["workers"]):
        return ""
    rows = row("All hosts", lanes, job["available_cpus"], 72)
    if len(lanes) > 1:
        rows += "".join(row(it["name"], [it], 1, 20) for it in lanes)
    legend = " ".join(
        f'<span style="color:{colour}">&#9632;</span> {name}'
        for name, colour in {**STATES, "loss": LOSS}.items()
    )
    length = duration(len(lanes[0]["workers"]) * job["step_seconds"])
    grid = "display:grid;grid-template-columns:auto 1fr auto;gap:2px 10px;align-items:center"
    return (
        f'<div style="{grid}">{rows}</div><small>Workers in {length}: {legend}</small>'
    )


def bundle(text: str, chart: str = "") -> dict[str, str]:
    html = f"<div><b>mos:</b> {escape(text)}{chart}</div>"
    return {"text/plain": f"mos: {text}", "text/html": html}


def update(pid: int, output: Any, is_over: threading.Event) -> None:
    while not is_over.is_set():
        try:
            job = fetch(pid)
            shown = bundle(progress(job), timeline(job))
        except ConnectionRefusedError:
            shown = bundle("the job can no longer be watched")
            is_over.set()
        except (OSError, ValueError):
            shown = bundle("the job's mos-warden does not respond")
        output.update(shown, raw=True)
        is_over.wait(INTERVAL_SECONDS)


def watch(argument: str) -> None:
    global stop
    if argument not in ("", "off"):
        raise UsageError("expected %mos or %mos off")
    stop.set()
    if argument:
        return
    pid = find_job()
    if pid is None:
        raise UsageError(
            "this kernel does not run on a cluster; start one, and restart it"
        )
    show: Any = display  # IPython does not annotate it.
    output = show(bundle("measuring"), raw=True, display_id=True)
    stop = threading.Event()
    threading.Thread(None, update, "mos-view", (pid, output, stop), daemon=True).start()
