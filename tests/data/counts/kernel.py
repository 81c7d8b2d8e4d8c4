"""Tests mos jupyter with a real kernel. Run it in a playground of three nodes with one CPU each."""

import os
import signal
import subprocess
import sys
import time
from contextlib import contextmanager

from jupyter_client.manager import start_new_kernel

TIMEOUT = 200
ROOT = os.environ["MOSIX_ROOT"]
NOTICE = "mos: this kernel runs on this machine only: "
POOL = """
import multiprocessing, os
def node(_):
    barrier.wait()
    return os.open("/proc/self/whereami", os.O_CREAT)
size = int(os.environ["MC_CORES"])
barrier = multiprocessing.Barrier(size)
with multiprocessing.get_context("fork").Pool() as pool:
    print(*sorted(pool.map(node, range(size), 1)))
"""
JOBLIB = """
import joblib, os
print(*set(joblib.Parallel(2)(joblib.delayed(os.cpu_count)() for _ in range(4))), os.environ["MC_CORES"])
"""
STOP_JOBLIB = """
from joblib.externals.loky import get_reusable_executor
get_reusable_executor(reuse=True).shutdown(wait=True)
"""


def set_node(node, command, cpus):
    subprocess.run(["mos", "at", str(node), "mosctl", command], check=True)
    deadline = time.monotonic() + TIMEOUT
    while int(subprocess.check_output(["mos", "nproc"])) != cpus:
        assert time.monotonic() < deadline
        time.sleep(0.1)


@contextmanager
def kernel(name, root, *options):
    command = ["mos", "jupyter", "--python", sys.executable, "--name", name, *options]
    subprocess.run(command, env=dict(os.environ, MOSIX_ROOT=root), check=True)
    manager, client = start_new_kernel(kernel_name=name, startup_timeout=TIMEOUT)
    try:
        yield manager, client
    finally:
        client.stop_channels()
        manager.shutdown_kernel()


def run(client, code, on_output=lambda text: None):
    """Returns what a notebook shows: the standard output, the standard error, and the exception's name."""
    shown = {"stdout": "", "stderr": ""}

    def collect(message):
        if message["msg_type"] == "stream":
            shown[message["content"]["name"]] += message["content"]["text"]
            on_output(message["content"]["text"])

    reply = client.execute_interactive(
        code, output_hook=collect, timeout=TIMEOUT, stop_on_error=False
    )
    return shown["stdout"].strip(), shown["stderr"], reply["content"].get("ename")


def expect(client, code, output):
    shown = run(client, code)
    assert shown == (output, "", None), shown


def interrupt_and_restart(manager, client):
    code = """
import multiprocessing, time
def task(seconds):
    barrier.wait()
    time.sleep(seconds)
barrier = multiprocessing.Barrier(4)
with multiprocessing.get_context("fork").Pool(3) as pool:
    result = pool.map_async(task, [1000] * 3, 1)
    barrier.wait()
    print("started", flush=True)
    result.get()
"""
    shown = run(
        client, code, lambda text: "started" in text and manager.interrupt_kernel()
    )
    assert shown[2] == "KeyboardInterrupt", shown
    assert run(client, "print(len(multiprocessing.active_children()))")[0] == "0"
    manager.restart_kernel()
    client.wait_for_ready(TIMEOUT)
    assert run(client, "pool")[2] == "NameError"


def with_cluster():
    set_node(3, "block", 2)
    with kernel("cluster", ROOT) as (manager, client):
        expect(client, POOL, "0 2")
        expect(client, JOBLIB, "2 2")
        set_node(3, "noblock", 3)
        expect(client, POOL, "0 2 3")
        expect(client, JOBLIB, "2 3")
        # joblib keeps its workers, which would count as children after the interrupt.
        expect(client, STOP_JOBLIB, "")
        interrupt_and_restart(manager, client)
        expect(client, POOL, "0 2 3")
        set_node(2, "block", 2)
        set_node(3, "block", 1)
        output, errors, _ = run(client, POOL)
        assert output == "0 0 0" and errors.startswith(NOTICE + "no other node"), (
            output,
            errors,
        )
        expect(client, POOL, "0 0 0")


def with_view():
    """The output of one cell follows the pool of a later one."""
    code = """
import multiprocessing, os, time
def task(name):
    while not os.path.exists(name):
        time.sleep(0.05)
with multiprocessing.get_context("fork").Pool(2) as pool:
    pool.map(task, ["/"] * 3 + [os.environ["MOSIX_ROOT"] + "/seen"] * 4, 1)
"""
    updates = []

    def collect():
        deadline = time.monotonic() + TIMEOUT
        while not any("3 of 7 tasks" in it and "<svg" in it for it in updates):
            assert time.monotonic() < deadline, updates[-1:]
            message = client.get_iopub_msg(timeout=TIMEOUT)
            if message["msg_type"] == "update_display_data":
                updates.append(message["content"]["data"]["text/html"])

    with kernel("view", ROOT) as (_, client):
        expect(client, "%mos", "")
        expect(client, "%mos", "")
        client.execute(code)
        collect()
        open(ROOT + "/seen", "w").close()
        assert run(client, "%mos twice")[2] == "UsageError"
        code = """
%mos off
import threading
for it in threading.enumerate():
    if it.name == "mos-view":
        it.join()
"""
        expect(client, code, "")


def with_retries():
    def lose_worker(text):
        if "waiting" in text:
            listing = subprocess.check_output(["mos", "at", "2", "mosps"])
            for line in listing.splitlines()[1:]:
                os.kill(int(line.split()[0]), signal.SIGKILL)

    job = os.path.dirname(os.path.abspath(__file__)) + "/../repeats/any_cluster.py"
    with kernel("retries", ROOT, "--retry-tasks") as (_, client):
        output, _, error = run(client, f"%run {job} 2", lose_worker)
        assert output.startswith("waiting") and output.endswith("sum 3"), error


def without_cluster():
    root = ROOT + "/later"
    with kernel("down", root) as (manager, client):
        output, errors, _ = run(client, "import os; print(os.cpu_count())")
        assert output == str(os.cpu_count()) and errors.startswith(
            NOTICE + "mos is not running"
        ), (output, errors)
        expect(client, "print(1)", "1")
        assert "does not run on a cluster" in run(client, "%mos")[1]
        interrupt_and_restart(manager, client)
        os.symlink(ROOT, root)
        assert run(client, "1")[1].startswith(NOTICE + "restart it")


if __name__ == "__main__":
    os.environ.update(
        JUPYTER_DATA_DIR=ROOT + "/jupyter",
        IPYTHONDIR=ROOT + "/ipython",
        MOS_PROGRAMS="",
    )
    with_view()
    with_retries()
    with_cluster()
    without_cluster()
    print("ok")
