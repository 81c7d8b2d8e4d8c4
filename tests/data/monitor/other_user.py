"""Root's dashboard does not show the script of another user's job."""

import os
import subprocess
from pathlib import Path

from client import api, get, printed_view, until


def is_shown():
    return any((it["pid"], it["command"]) == (job.pid, "sh") for it in api("jobs"))


Path("secret.sh").write_text("read line")
os.chmod("secret.sh", 0o644)
user = ["setpriv", "--reuid=4711", "--regid=4711", "--clear-groups"]
command = [*user, "mosrun", "--workers=1", "sh", "secret.sh"]
with subprocess.Popen(command, stdin=subprocess.PIPE) as job:
    until("the job", is_shown)
    assert "secret" not in get("/api/jobs")
    assert "(secret.sh)" in printed_view(job.pid)
