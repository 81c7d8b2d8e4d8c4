"""The monitor reports doctor's problems and notes, and unencrypted connections."""

import json
import subprocess

from client import api, disable_encryption, etc, metrics, start_monitor, until

disable_encryption()
assert [value for name, value in metrics().items() if "node_encrypts" in name] == [0, 0, 0]
(etc(2) / "batch.conf").write_text("nonsense\n")
monitor, url = start_monitor()
until("the note", lambda: any("not encrypted" in it for it in api("cluster", url)["notes"]))


def agrees_with_doctor():
    doctor = subprocess.run(["mosctl", "doctor", "--json"], stdout=subprocess.PIPE)
    assert b"batch.conf" in doctor.stdout, doctor
    return api("cluster", url)["findings"] == json.loads(doctor.stdout)


until("the problems", agrees_with_doctor)
monitor.kill()
