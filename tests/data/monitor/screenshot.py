"""Takes docs/dashboard.png. Start the tutorial's script, and run the second command 40 s later:

mos playground -n2 --cpus 0/1 --web -- mosrun --workers python3 primes.py
MOS_DASHBOARD=URL MOS_SCREENSHOTS=docs python3 -B tests/data/monitor/screenshot.py
"""

from browser import Browser
from client import URL

with Browser() as page:
    page.resize(1200, 782)
    page.call("Page.navigate", url=f"{URL}#migrations")
    page.wait_for_text("tbody", "completed")
    page.wait_for_text("#charts", "peak")
    page.screenshot("dashboard", whole=False)
