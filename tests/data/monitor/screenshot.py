"""Takes docs/dashboard.png. Let "mos playground -n6 --memory 256,512 --web" run for a minute, then:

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
