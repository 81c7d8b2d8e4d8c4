"""Uses batch jobs from an interactive shell. Node 2 must accept them."""
import os, pty, select, sys, time

pid, terminal = pty.fork()
if pid == 0:
    os.environ.update(PS1="ready> ", HISTFILE="")
    os.execvp("bash", ["bash", "--norc", "--noprofile", "--noediting", "-i"])
seen = b""


def expect(text):
    global seen
    while text not in seen:
        if not select.select([terminal], [], [], 60)[0]:
            sys.exit(f"waited for {text}: {seen}")
        seen += os.read(terminal, 4096)
    before, seen = seen.split(text, 1)
    return before


def send(text):
    os.write(terminal, text.encode())


def start(command):
    expect(b"ready> ")
    send(f"mosbatch -2 sh -c 'echo ${{MOSIX_ROOT##*/}} $$.; exec \"$@\"' sh {command}\n")
    expect(b"node-2 ")
    return int(expect(b"."))


def is_stopped(job):
    return open(f"/proc/{job}/stat").read().split()[2] == "T"


# Ctrl-Z stops the job itself, fg resumes it, and Ctrl-C kills it.
job = start("sleep 600")
send("\x1a")
expect(b"Stopped")
assert is_stopped(job)
expect(b"ready> ")
send("fg\n")
while is_stopped(job):
    time.sleep(0.01)
send("\x03")
expect(b"ready> ")
send("echo status=$?\n")
expect(b"status=130")

# The job gets the line that it waits for. The next line is left for the shell.
os.mkfifo("gate")
for wait in "", "select $r=chr(1), undef, undef, undef;":
    start(f"perl -e '$|=1; {wait} print uc <STDIN>; open F, q(gate)'")
    send("first\necho $((6 * 7))nd\n")
    expect(b"FIRST")
    open("gate", "w").close()
    expect(b"42nd")

start("wc -l")
send("a\nb\nc\n\x04")
expect(b"3\r\n")
expect(b"ready> ")
send("exit\n")
assert os.waitpid(pid, 0)[1] == 0
