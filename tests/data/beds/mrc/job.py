"""An mrc job that evaluates Python expressions."""
import subprocess

INTERPRETER = """
import errno, mmap, os, sys
from fcntl import *
def get(name): return open(name).read()
def put(name, text):
    with open(name, "w") as file: file.write(text)
for line in sys.stdin:
    try: print(eval(line), flush=True)
    except OSError as error: print(errno.errorcode[error.errno], flush=True)
"""


class Job(subprocess.Popen):
    def __init__(self, host, python="python3", **options):
        command = ["mrc", host, python, "-IS", "-c", INTERPRETER]
        super().__init__(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, **options)

    def __call__(self, code, expected=None):
        print(code, file=self.stdin, flush=True)
        got = self.stdout.readline().strip()
        assert got == expected if expected else got[0] != "E", (code, got[:99])
