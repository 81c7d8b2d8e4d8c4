"""Opens the page of mosrun --report in Chromium."""

import subprocess
import sys
from pathlib import Path

from browser import Browser

HOSTILE = (
    '</pre></title>"><img src=x onerror=alert(1)><script>document.write(1)</script>'
)
# A job that fails sooner has no obstacle.
WORK = "import os, time; assert os.open('/proc/self/whereami', os.O_CREAT) == 2; sum(range(10**7)); time.sleep(5); exit(5)"

command = [
    "mosrun",
    "--report",
    "out.html",
    "-L",
    "-2",
    sys.executable,
    "-c",
    WORK,
    HOSTILE,
]
assert subprocess.run(command, check=False).returncode == 5
with Browser() as browser:
    browser.call("Page.navigate", url=Path("out.html").absolute().as_uri())
    browser.wait_for_text("#state", "failed with status 5")
    browser.wait_for_text("#command", HOSTILE)
    browser.wait_for_text("#obstacle", "Remedy")
    assert browser.evaluate("$$('script, img, link').length") == 0
    assert browser.evaluate("performance.getEntriesByType('resource').length") == 0
    assert browser.evaluate("$$('.host').length") == 2
    assert (
        browser.evaluate(
            "$('.host:last-child .computing').getBoundingClientRect().height"
        )
        > 2
    )
    for width in 1280, 400:
        browser.resize(width, 800)
        assert browser.evaluate("document.documentElement.scrollWidth") <= width
        browser.screenshot(f"report-{width}")
