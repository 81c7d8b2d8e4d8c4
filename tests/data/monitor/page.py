"""Uses the page from the keyboard, against a playground of three nodes."""

import os
import shutil
import subprocess

from browser import Browser
from client import URL, disable_encryption, run, stop_mosd

MARKUP = "<img src=x>"
FIRST_COLUMN = "$$('tbody tr').map(row => row.cells[0].innerText).join()"
BACKGROUND = "getComputedStyle(document.body).backgroundColor"

disable_encryption()
with Browser() as page:
    page.prefer("light")
    page.call("Page.navigate", url=URL)
    page.wait(f"{FIRST_COLUMN} == '1,2,3'")
    page.wait_for_text("#notes", "Encryption is off on 3 nodes. To enable it, write")
    page.wait_for_text("#findings", "Note: connections are not encrypted")
    page.screenshot("nodes")
    page.evaluate("$('th button').focus()")
    page.press("Enter", "Enter")
    assert page.evaluate(FIRST_COLUMN) == "3,2,1"
    page.press("m", "ArrowRight", "Enter")
    assert page.evaluate(FIRST_COLUMN) == "2"
    page.wait_for_text("#detail", "Node 2")

    # New processes appear without a reload, and their names stay text.
    os.symlink(shutil.which("perl"), MARKUP)
    remote = subprocess.Popen(["mosrun", f"./{MARKUP}", "-e", "sleep"])
    queued = subprocess.Popen(["mosrun", "-q", "-h", "sleep", "1000"])
    page.press("Escape", "2")
    page.wait_for_text("tbody", MARKUP)
    page.wait_for_text("tbody", "sleep")
    assert page.evaluate("$$('main img').length") == 0
    run("mosmigrate", "--wait", remote.pid, 2)
    page.press("/", *"REMOTE")
    page.wait(f"{FIRST_COLUMN} == '{remote.pid}'")
    assert page.evaluate("$$('[data-dimmed]').map(it => it.ariaLabel)") == ["Node 3, up"]
    page.screenshot("filtered")
    page.press("Escape", "3")
    assert page.evaluate("$$('[data-dimmed]').length") == 0
    page.wait_for_text("tbody", "1 → 2")
    page.screenshot("light")
    page.press("4")
    page.wait_for_text("[aria-label=Jobs]", str(queued.pid))
    page.wait_for_text("[aria-label=Shares]", "100%")

    light = page.evaluate(BACKGROUND)
    page.prefer("dark")
    assert page.evaluate(BACKGROUND) != light
    stop_mosd(3)
    page.wait_for_text("#findings", "Remedy: start mosd on that node")
    page.wait("$$('#map .failed').length == 1")
    page.screenshot("dark")
    page.evaluate("$('#theme').value = 'light'; $('#theme').dispatchEvent(new Event('change'))")
    assert page.evaluate(BACKGROUND) == light

    page.resize(360, 740)
    assert page.evaluate("document.documentElement.scrollWidth") <= 360
    page.screenshot("phone")
    page.resize(1280, 800)

    page.call("Network.enable")
    page.call("Network.setBlockedURLs", urls=["*"])
    page.wait_for_text("#stale", "mosmon does not respond")
    page.call("Network.setBlockedURLs", urls=[])
    page.wait_for_text("#status", "Live")
    remote.kill()
    queued.kill()
    stop_mosd(1)
    page.wait_for_text("#stale", "mosd")
    page.screenshot("stale")
