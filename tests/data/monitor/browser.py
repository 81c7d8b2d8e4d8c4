"""Drives headless Chromium through its DevTools pipe. It can reach only 127.0.0.1."""

import base64
import json
import os
import subprocess
import tempfile
from pathlib import Path

from client import until

FLAGS = [
    "--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-sync",
    "--disable-background-networking", "--disable-component-update", "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "--hide-scrollbars",
    "--remote-debugging-pipe",
] + ["--no-sandbox"] * (os.geteuid() == 0)


class Browser:
    def __enter__(self):
        self.profile = tempfile.TemporaryDirectory(ignore_cleanup_errors=True)
        script = 'exec chromium "$@" 3<&0 4>&1 >/dev/null 2>&1'
        self.process = subprocess.Popen(
            ["sh", "-c", script, "sh", *FLAGS, f"--user-data-dir={self.profile.name}", "about:blank"],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0,
        )
        self.input, self.session, self.errors = b"", {}, []
        target = self.call("Target.createTarget", url="about:blank")
        self.session = self.call("Target.attachToTarget", flatten=True, **target)
        for domain in "Runtime", "Log", "Page":
            self.call(f"{domain}.enable")
        self.call("Emulation.setFocusEmulationEnabled", enabled=True)
        self.resize(1280, 800)
        return self

    def __exit__(self, *_):
        self.process.stdin.close()
        self.process.wait()
        self.profile.cleanup()
        assert not self.errors, self.errors

    def receive(self):
        while b"\0" not in self.input:
            data = self.process.stdout.read(1 << 20)
            assert data, "Chromium has exited"
            self.input += data
        message, self.input = self.input.split(b"\0", 1)
        return json.loads(message)

    def call(self, method, **params):
        request = {"id": 1, "method": method, "params": params, **self.session}
        self.process.stdin.write(json.dumps(request).encode() + b"\0")
        while "id" not in (message := self.receive()):
            violates_policy = message["params"].get("entry", {}).get("source") == "security"
            if violates_policy or message["method"] == "Runtime.exceptionThrown":
                self.errors.append(message["params"])
        assert "result" in message, message
        return message["result"]

    def evaluate(self, code):
        """In `code`, `$` and `$$` select elements as in the DevTools console."""
        result = self.call(
            "Runtime.evaluate", expression=code, returnByValue=True, includeCommandLineAPI=True
        )
        assert "exceptionDetails" not in result, result
        return result["result"].get("value")

    def wait(self, code):
        return until(code, lambda: self.evaluate(code))

    def wait_for_text(self, selector, text):
        self.wait(f"$({json.dumps(selector)})?.innerText.includes({json.dumps(text)})")

    def press(self, *keys):
        for key in keys:
            text = key if len(key) == 1 else "\r" if key == "Enter" else ""
            self.call("Input.dispatchKeyEvent", type="keyDown", key=key, text=text)
            self.call("Input.dispatchKeyEvent", type="keyUp", key=key)

    def resize(self, width, height):
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
        self.call("Emulation.setDeviceMetricsOverride", **size)

    def prefer(self, scheme):
        feature = {"name": "prefers-color-scheme", "value": scheme}
        self.call("Emulation.setEmulatedMedia", features=[feature])

    def screenshot(self, name, whole=True):
        """Saves the page in the directory $MOS_SCREENSHOTS, if that is set."""
        if directory := os.environ.get("MOS_SCREENSHOTS"):
            image = self.call("Page.captureScreenshot", captureBeyondViewport=whole)
            Path(directory, f"{name}.png").write_bytes(base64.b64decode(image["data"]))
