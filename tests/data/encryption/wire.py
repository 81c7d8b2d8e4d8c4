"""Runs three nodes behind a relay, in a virtual machine. The argument is the mos binary.
With a second argument, "relayed", it runs in a user namespace instead, and the nodes have neither
capabilities nor kernel TLS. With "mixed N", only node N lacks kernel TLS.

Each check also runs with encryption off, to show that the relay would notice a failure.
"""

import ctypes
import os
import signal
import struct
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from relay import Relay

NODES = (1, 2, 3)
RELAYED = sys.argv[2:] == ["relayed"]
WITHOUT_TLS = int(sys.argv[3]) if sys.argv[2:3] == ["mixed"] else None
UNPRIVILEGED = ["setpriv", "--inh-caps=-all", "--ambient-caps=-all"] if RELAYED else []
# The unencrypted bytes of the connecting and the accepting side.
PREAMBLES = {b"MOSNODE1": (96, 93), b"MOSMAIL2": (96, 93), b"MOSCHAN1": (32, 0)}


def start(*command, node=1, stdin=subprocess.PIPE):
    return subprocess.Popen(
        ["nsenter", f"--net=/run/netns/node{node}", *UNPRIVILEGED, *map(str, command)],
        env={**os.environ, "MOSIX_ROOT": os.path.abspath(str(node))},
        stdin=stdin, stdout=subprocess.PIPE,
        preexec_fn=hide_kernel_tls if node == WITHOUT_TLS else None,
    )


def finish(process, text=b""):
    output = process.communicate(text)[0]
    assert process.returncode == 0, (process.args, process.returncode, output[-1000:])
    return output


def perl(node, program):
    """Returns once the program has printed its first line."""
    process = start("mosrun", "-L", f"-{node}", "perl", "-e", "$| = 1;" + program)
    assert process.stdout.readline() == b"\n"
    return process


def wait_until(condition):
    deadline = time.monotonic() + 300
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.1)


def configure(setting, nodes=NODES):
    for node in nodes:
        Path(f"{node}/etc/mosix/encryption").write_text(setting)
        finish(start("mossetpe", node=node))


# Each of these sends its own name in capitals and "-MARKER", and returns the links that carry it.


def memory():
    process = perl(1, r'$m = uc "memory-marker" x 999; print "\n"; <STDIN>; print $m')
    for node in 2, 3, "home":
        finish(start("mosmigrate", "--wait", process.pid, node))
    assert finish(process) == b"MEMORY-MARKER" * 999
    return (1, 2), (2, 3)


def files():
    Path("file").write_text("FILES-MARKER")
    process = perl(2, r'print "\n"; <STDIN>; open F, "file"; fork ? wait : print <F>')
    assert finish(process) == b"FILES-MARKER"
    return (1, 2), (2, 1)


def mailbox():
    receiver = perl(2, r"""$fd = syscall 2, $p = "/proc/mosix/mybox", 64, 0; print "\n";
        syscall 0, $fd, $text = " " x 14, 14; print $text""")
    finish(perl(3, rf"""$fd = syscall 2, $p = "/proc/mosix/mbox/0.0.0.0/{receiver.pid}", 1, 0;
        syscall 1, $fd, $text = uc "mailbox-marker", 14; print "\n" """))
    assert finish(receiver) == b"MAILBOX-MARKER"
    return ((3, 2),)


def stream():
    Path("writer").write_text(r"""
        while (-e "writer") { syswrite STDOUT, uc "stream-marker\n" x 200 for 1 .. 50 }""")
    before = len(relay.between(2, 3))
    process = start("mospipe", "-2", "-L", "perl writer", "-3", "-L", "uniq")
    wait_until(lambda: len(relay.between(2, 3)) > before + 200_000)
    os.remove("writer")
    assert finish(process) == b"STREAM-MARKER\n"
    return ((2, 3),)


def batch():
    assert finish(start("mosbatch", "-2", "cat"), b"BATCH-MARKER") == b"BATCH-MARKER"
    return (1, 2), (2, 1)


def queue():
    job = start("mosrun", "-q", "-h", "grep", "QUEUE-MARKER", node=2)
    wait_until(lambda: b"QUEUE-MARKER" in start("mosq", "listall").communicate()[0])
    job.kill()
    job.wait()
    return ((2, 1),)


def check_markers(visible):
    for workload in memory, files, mailbox, stream, batch, queue:
        marker = f"{workload.__name__}-marker".upper().encode()
        for link in workload():
            assert (marker in relay.between(*link)) == visible, (marker, link)
        print(workload.__name__, "visible" if visible else "hidden", flush=True)


def check_only_records_follow_preambles():
    streams = {flow: bytes(data) for flow, data in list(relay.streams.items())}
    kinds = set()
    for flow, sent in streams.items():
        if flow.target_port == 253 and sent:
            kinds.add(sent[:8])
            received = streams[flow.target, flow.source, 253, flow.source_port]
            for data, offset in zip((sent, received), PREAMBLES[sent[:8]]):
                assert b"MARKER" not in data, flow
                while offset + 5 <= len(data):
                    assert data[offset : offset + 3] == b"\x17\x03\x03", (flow, offset)
                    offset += 5 + int.from_bytes(data[offset + 3 : offset + 5], "big")
    assert kinds == set(PREAMBLES)


def tamper(change):
    """Changes the second of two writes of a guest. Returns what home then writes, and a status."""
    process = perl(2, r'print "\n"; print $c x 777 while sysread STDIN, $c, 1')
    writes = []

    def rewrite(flow, payload):
        if flow[:3] != (2, 1, 253) or len(payload) < 777:
            return payload
        if payload not in writes:
            writes.append(payload)
        return payload if payload == writes[0] else change(writes[0], payload)

    previous, relay.rewrite = relay.rewrite, rewrite
    os.write(process.stdin.fileno(), b"a")
    assert process.stdout.read(777) == b"a" * 777
    output = process.communicate(b"b")[0]
    relay.rewrite = previous
    assert len(writes) == 2
    return set(output.decode()), process.returncode


def alter(first, second):
    return second[:500] + bytes([second[500] ^ 1]) + second[501:]


def replay(first, second):
    return first


def check_signals_during_full_buffers():
    """On many kernels, a signal during a blocking send ends an encrypted connection."""
    finish(start("sh", "-c", "echo 4096 8192 8192 >/proc/sys/net/ipv4/tcp_wmem"))
    data = os.urandom(2 << 20)
    Path("large").write_bytes(data)
    reader = perl(2, r"""open F, "large"; print "\n"; <STDIN>;
        $sum += unpack "%32C*", $b while sysread F, $b, 1 << 20; print $sum""")
    with open("large") as file:
        job = start("mosbatch", "-2", "-i", "cmp", "-", "large", stdin=file)
    os.write(reader.stdin.fileno(), b"\n")
    while reader.poll() is None or job.poll() is None:
        for number in signal.SIGSTOP, signal.SIGCONT:
            reader.send_signal(number)
            job.send_signal(number)
        time.sleep(0.02)
    assert (int(finish(reader)), job.returncode) == (sum(data), 0)


def doctor_says(text):
    def findings():
        return " ".join(start("mosctl", "doctor").communicate()[0].decode().split())

    wait_until(lambda: text in findings())


def start_nodes(mos):
    os.mkdir("bin")
    subprocess.run([mos, "--install", "bin"], check=True)
    os.environ["PATH"] += f":{os.getcwd()}/bin"
    settings = {
        "mosix.map": "10.88.0.1 3 p",
        "userview.map": "1 10.88.0.1 3",
        "queue.conf": "out-of-order 1",
        "batch.conf": "accept yes\nroot yes",
        "secret": "mos-key-" + os.urandom(32).hex(),
        "encryption": "preferred" if RELAYED else "required",
        "ports": "tcp 20253\nudp 20253" if RELAYED else "",
    }
    for node in NODES:
        os.makedirs(f"{node}/etc/mosix")
        for name, text in settings.items():
            Path(f"{node}/etc/mosix/{name}").write_text(text)
        os.chmod(f"{node}/etc/mosix/secret", 0o600)
        finish(start("mosd", "--no-balance", node=node))
    doctor_says("No fault found")


def hide_kernel_tls():
    """Installs a seccomp filter that makes setsockopt(IPPROTO_TCP, TCP_ULP) fail with ENOENT."""
    load, equals, give = 0x20, 0x15, 0x06
    rules = [(load, 0, 0, 0), (equals, 0, 5, 54), (load, 0, 0, 24), (equals, 0, 3, 6),
             (load, 0, 0, 32), (equals, 0, 1, 31), (give, 0, 0, 0x50002), (give, 0, 0, 0x7FFF0000)]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *rule) for rule in rules))
    assert ctypes.CDLL(None).prctl(22, 2, struct.pack("HP", len(rules), ctypes.addressof(code))) == 0


def check_a_link_repeats_altered_data():
    process = perl(2, r'print "\n"; <STDIN>; print "a" x 7777')
    previous = relay.rewrite

    def rewrite(flow, payload):
        if flow[:2] != (2, 1) or len(payload) < 3000:
            return payload
        relay.rewrite = previous
        return alter(None, payload)

    relay.rewrite = rewrite
    assert finish(process) == b"a" * 7777 and relay.rewrite is previous


os.chdir(tempfile.mkdtemp())
if RELAYED:
    subprocess.run(["mount", "-n", "-t", "tmpfs", "run", "/run"], check=True)
    hide_kernel_tls()
relay = Relay(NODES)
start_nodes(sys.argv[1])
check_markers(visible=False)
if WITHOUT_TLS:
    for flow, data in list(relay.streams.items()):
        assert b"MARKER" not in data, flow
        assert WITHOUT_TLS in flow[:2] or not data.startswith(b"MOSLINK1"), flow
    assert any(it.startswith(b"MOSLINK1") for it in list(relay.streams.values()))
    sys.exit()
if RELAYED:
    check_a_link_repeats_altered_data()
    assert not any(b"MARKER" in it or b"MOSCHAN1" in it for it in list(relay.streams.values()))
    configure("off")
    assert all(b"BATCH-MARKER" in relay.between(*link) for link in batch())
    sys.exit()
check_only_records_follow_preambles()
for change in alter, replay:
    assert tamper(change) == (set(), -signal.SIGKILL), change
check_signals_during_full_buffers()

configure("off", [2])
doctor_says("this node requires encryption")
configure("preferred", [1, 3])
doctor_says("2 its connections are not encrypted")
# Migrates over a mix of plain and encrypted links.
memory()

configure("off")
check_markers(visible=True)
assert tamper(alter) == ({"b", "c"}, 0)
assert tamper(replay) == ({"a"}, 0)
