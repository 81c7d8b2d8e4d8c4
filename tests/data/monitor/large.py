"""Checks the page with 1,000 simulated nodes, and prints what it costs.

The argument is the monitor's pid. The load is one browser and a scrape every 15 s.
"""

import os
import re
import statistics
import sys
import time
from pathlib import Path

from browser import Browser
from client import URL, api, metrics, until

PROC = Path("/proc", sys.argv[1])
# Records the time of the frame after the one that draws all nodes.
PAINT_TIMER = """(function check() {
  const isDrawn = document.querySelectorAll('#map button').length == 1000;
  requestAnimationFrame(isDrawn ? () => (window.painted = performance.now()) : check);
})()"""


def cpu_seconds():
    """Includes the children that it has waited for."""
    fields = (PROC / "stat").read_text().rsplit(")", 1)[1].split()
    return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")


def measure(tab):
    used, start = cpu_seconds(), time.monotonic()
    assert sum(name.startswith("mos_node_up") for name in metrics()) == 1000
    time.sleep(15)
    print(f"CPU, {tab} tab: {(cpu_seconds() - used) / (time.monotonic() - start):.2%}")


def paint_ms(page, visit):
    page.call("Page.navigate", url=f"{URL}?{visit}")
    return page.wait(f"location.search == '?{visit}' && window.painted")


until("all processes", lambda: api("cluster")["processes"] == 8000)
until("the doctor", lambda: api("cluster")["findings"])
with Browser() as page:
    page.call("Page.addScriptToEvaluateOnNewDocument", source=PAINT_TIMER)
    times = [paint_ms(page, visit) for visit in range(5)]
    print(f"All nodes painted: first {times[0]:.0f} ms, median {statistics.median(times):.0f} ms")
    assert page.evaluate("$$('#map .cells').map(it => it.children.length)") == [700, 200, 100]
    assert page.evaluate("$$('#map .failed').length") == 10
    assert page.evaluate("$$('#map .stale').length") == 4
    assert page.evaluate("$('#map').offsetHeight < innerHeight")
    page.screenshot("large-light")
    measure("nodes")
    page.press("2")
    page.wait_for_text(".more", "25 of 8,000")
    measure("processes")
    page.prefer("dark")
    page.screenshot("large-dark")
    page.resize(360, 740)
    assert page.evaluate("document.documentElement.scrollWidth") <= 360
    page.screenshot("large-phone")

peak = int(re.search(r"VmHWM:\s*(\d+)", (PROC / "status").read_text())[1]) / 1024
print(f"Peak memory: {peak:.1f} MiB")
assert peak < 64
