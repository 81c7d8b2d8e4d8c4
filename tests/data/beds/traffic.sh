# Compares the traffic in --summary with the counters of home's interface. A large process at home makes
# mosd test the link.
cd "$D"
kill "$(cat "$MOSIX_ROOT/etc/mosix/var/mosd.pid")"
flock "$MOSIX_ROOT/etc/mosix/var/mosd.pid" true
MOS_LOG=info mosd -f --cpus 1 >mosd-1 2>&1 &
waitfor alive
cat >job.py <<'END'
import os, subprocess, time
data = b"x" * (100 << 20)
subprocess.run("head -c 5000000 /dev/urandom | mosrun -L -2 cat >/dev/null", shell=True, check=True)
logs = "mosd-1", os.environ["MOSIX_ROOT"] + "/etc/mosix/var/mosd.log"
while not any("Mbit/s" in open(it).read() for it in logs if os.path.exists(it)):
    time.sleep(0.1)
END
counters() { awk '/cable:/ { print $10, $2 }' /proc/net/dev; }
before=$(counters)
timeout 120 mosrun --summary=json python3 job.py 2>summary || cat summary
python3 - $before $(counters) <<'END'
import json, sys
sent_before, received_before, sent, received = map(int, sys.argv[1:])
it = json.load(open("summary"))
for name, real in ("sent", sent - sent_before), ("received", received - received_before):
    shown = it["bytes_" + name]
    # The interface also counts headers and acknowledgments.
    print(name, "agrees" if 5e6 < shown < real < 1.05 * shown + 3e5 else (shown, real))
END
