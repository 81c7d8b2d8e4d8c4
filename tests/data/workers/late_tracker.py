"""Computes for a while, starts the resource tracker, and prints the node on which that has started."""

import os
import tempfile
import time
from multiprocessing import resource_tracker
from pathlib import Path

RECORD_NODE = """
import ctypes, os
node = ctypes.CDLL(None).open(b"/proc/self/whereami", 0)
os.mkdir(os.path.join(os.path.dirname(__file__), f"node {node}"))
"""

site = Path(tempfile.mkdtemp(dir="."))
(site / "sitecustomize.py").write_text(RECORD_NODE)
os.environ["PYTHONPATH"] += f":{site.resolve()}"
while time.process_time() < 1.2:
    pass
resource_tracker.ensure_running()
while not (records := list(site.glob("node *"))):
    time.sleep(0.02)
print(records[0].name)
