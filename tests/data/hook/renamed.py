"""renamed.py PACKAGE NAME... uses pools with a copy of a package in which an internal has another name."""

import importlib.util
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

PROGRAMS = {
    "multiprocessing": "from multiprocessing import Pool",
    "concurrent": "from concurrent.futures import ProcessPoolExecutor as Pool",
    "joblib": "from joblib.externals.loky import ProcessPoolExecutor as Pool",
}
USE = """
for _ in range(2):
    with Pool(2) as pool:
        print(sum(pool.map(abs, range(-9, 0))))
"""

package, *names = sys.argv[1:]
for name in names:
    shutil.rmtree("copy", ignore_errors=True)
    (source,) = importlib.util.find_spec(package).submodule_search_locations
    unused = shutil.ignore_patterns("__pycache__", "test")
    copy = shutil.copytree(source, "copy/" + package, ignore=unused)
    for path in Path(copy).rglob("*.py"):
        path.write_text(re.sub(rf"\b{name}\b", name + "_new", path.read_text()))
    job = subprocess.run(
        ["mosrun", "--workers=2", sys.executable, "-c", PROGRAMS[package] + USE],
        env=dict(os.environ, PYTHONPATH=os.path.abspath("copy")),
        capture_output=True,
        text=True,
        check=False,
    )
    assert (job.returncode, job.stdout) == (0, "45\n45\n"), (name, job)
    (warning,) = job.stderr.splitlines()
    assert warning.startswith("mosrun: warning:") and name in warning, warning
print("ok")
