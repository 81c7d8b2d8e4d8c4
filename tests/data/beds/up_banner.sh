# What ssh prints before it prompts is shown while the prompt waits.
. "${scenario%/*}/up_jobs.sh"
sed -i 's/^PasswordAuthentication no/PasswordAuthentication yes/' /etc/ssh/sshd_config
sed -i 's/^BatchMode yes/PreferredAuthentications password/' /etc/ssh/ssh_config
machine 2
echo "Enter the code WXYZ in your authenticator." >"$D/home-2/banner"
cat >screen.py <<'END'
import os, pty, select, signal, sys
pid, terminal = pty.fork()
if not pid:
    os.execvp(sys.argv[1], sys.argv[1:])
shown = b""
while not (b"WXYZ" in shown and b"password:" in shown) and select.select([terminal], [], [], 30)[0]:
    shown += os.read(terminal, 4096)
os.killpg(pid, signal.SIGKILL)
print(shown.decode())
END

exits 0 /usr/bin/python3 screen.py mos up host2 -- true
says "code WXYZ"
says "password:"
echo "with a host"

exits 0 /usr/bin/python3 screen.py mos up --via host2 --listen join -- true
says "code WXYZ"
says "password:"
echo "with --via"
