"""Namespaces for a playground in which packets can be dropped, and a filesystem can fill up.

They have their own /dev/shm, and an ordinary user can create them.
The playground runs in them without capabilities.
"""

import functools
import socket
import subprocess

DISK_BYTES = 256 << 10
# A datagram to one of these ports of a node disconnects or connects it, which takes no privilege.
DISCONNECT_PORT, CONNECT_PORT = 7, 9
RULES = f"""table ip failures {{
    set cut {{ type ipv4_addr; flags dynamic; }}
    chain input {{
        type filter hook input priority 0;
        udp dport {DISCONNECT_PORT} add @cut {{ ip daddr }} drop
        udp dport {CONNECT_PORT} delete @cut {{ ip daddr }} drop
        ip saddr @cut drop
        ip daddr @cut drop
    }}
}}"""
SETUP = f"""(
    PATH=$PATH:/usr/sbin:/sbin
    ip link set lo up && nft '{RULES}' && mount -t tmpfs -o size={DISK_BYTES} small "$0" &&
        mount -t tmpfs shm /dev/shm
) && exec setpriv --inh-caps=-all --ambient-caps=-all "$@"
"""
NEEDS = "user namespaces, iproute2 and nftables"


def wrap(command, disk):
    """The directory disk becomes a small filesystem."""
    unshare = ["unshare", "--map-current-user", "--keep-caps", "--net", "--mount"]
    return [*unshare, "sh", "-c", SETUP, disk, *command]


@functools.cache
def is_available():
    try:
        command = wrap(["true"], "/tmp")
        return not subprocess.run(command, capture_output=True, check=False).returncode
    except FileNotFoundError:
        return False


def set_connected(address, is_connected):
    """Call this only within the namespaces."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as it:
        it.sendto(b"", (address, CONNECT_PORT if is_connected else DISCONNECT_PORT))
