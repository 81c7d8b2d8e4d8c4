"""Uses mrc from an interactive shell."""
import fcntl, os, pty, select, struct, sys, termios

pid, terminal = pty.fork()
if pid == 0:
    os.environ.update(PS1="ready> ")
    os.execvp("sh", ["sh", "-i"])
seen = b""


def exchange(keys, *replies):
    global seen
    os.write(terminal, keys.encode())
    for reply in map(str.encode, replies):
        while reply not in seen:
            if not select.select([terminal], [], [], 60)[0]:
                sys.exit(f"waited for {reply}: {seen}")
            seen += os.read(terminal, 4096)
        seen = seen.split(reply, 1)[1]


def resize(rows, columns):
    fcntl.ioctl(terminal, termios.TIOCSWINSZ, struct.pack("4H", rows, columns, 0, 0))


exchange("", "ready> ")
modes = termios.tcgetattr(terminal)
resize(31, 91)
exchange("mrc host2 sh -c 'stty size </dev/tty; read x; stty size; exec tr a-z A-Z'\n", "31 91")
resize(32, 92)
exchange("\nfirst\n", "32 92", "FIRST")
exchange("\x1a", "Stopped", "ready> ")
assert termios.tcgetattr(terminal) == modes
exchange("fg\nsecond\n", "SECOND")
exchange("\x03", "ready> ")
exchange("echo status=$?\n", "status=130", "ready> ")
exchange("mrc host2 seq 30000\n", "29999\r\n30000\r\nready> ")
assert termios.tcgetattr(terminal) == modes

# Without a pseudoterminal, Ctrl-C reaches the job and does not end ssh.
script = 'trap "exit 5" INT; tty; while :; do sleep 0.1; done'
exchange(f"mrc -T host2 sh -c '{script}'\n", "not a tty")
exchange("\x03", "ready> ")
exchange("exit $?\n")
assert os.waitpid(pid, 0)[1] == 5 << 8
