"""Prints the node of a pool's template, which is forked while another child sleeps."""

import multiprocessing
import os
import subprocess

reader, writer = os.pipe()
sibling = os.fork()
if not sibling:
    os.close(writer)
    os.read(reader, 1)
    os._exit(0)
with multiprocessing.get_context("fork").Pool(2) as pool:
    pool.apply(os.getpid)
    known = [
        os.getpid(),
        sibling,
        *(it.pid for it in multiprocessing.active_children()),
    ]
    for line in subprocess.check_output(["mosps", "-A"], text=True).splitlines():
        if "template.py" in line and int(line.split()[0]) not in known:
            print(line.split()[2])
os.write(writer, b"x")
os.waitpid(sibling, 0)
