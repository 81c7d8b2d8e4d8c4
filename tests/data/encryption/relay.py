"""A router between network namespaces that records TCP streams and can rewrite segments."""

import collections
import fcntl
import os
import select
import struct
import subprocess
import threading

TUNSETIFF, IFF_TUN_NO_PI = 0x400454CA, 0x1001
TCP, SYN = 6, 2
Flow = collections.namedtuple("Flow", "source target source_port target_port")


class Relay:
    """Node N is 10.88.0.N in the namespace nodeN, and has no other link."""

    def __init__(self, nodes):
        self.links = {node: create_link(node) for node in nodes}
        self.rewrite = lambda flow, payload: payload
        self.streams, self.starts = {}, {}
        threading.Thread(target=self.run, daemon=True).start()

    def between(self, source, target):
        streams = list(self.streams.items())
        return b"".join(bytes(data) for flow, data in streams if flow[:2] == (source, target))

    def run(self):
        while True:
            for link in select.select(self.links.values(), [], [])[0]:
                packet = bytearray(os.read(link, 65536))
                if packet[0] == 0x45 and packet[19] in self.links:
                    if packet[9] == TCP:
                        self.on_segment(packet)
                    os.write(self.links[packet[19]], packet)

    def on_segment(self, packet):
        *ports, sequence = struct.unpack_from("!HHI", packet, 20)
        flow, start = Flow(packet[15], packet[19], *ports), 20 + (packet[32] >> 4) * 4
        if packet[33] & SYN:
            self.streams[flow], self.starts[flow] = bytearray(), sequence + 1
        payload, stream = packet[start:], self.streams.get(flow)
        if not payload or stream is None:
            return
        offset = (sequence - self.starts[flow]) % 2**32
        stream.extend(bytes(max(0, offset - len(stream))))
        stream[offset : offset + len(payload)] = payload
        packet[start:] = self.rewrite(flow, payload)
        if packet[start:] != payload:
            packet[36:38] = bytes(2)
            total = int.from_bytes(packet[12:] + bytes(len(packet) % 2), "big")
            struct.pack_into("!H", packet, 36, -(total + TCP + len(packet) - 20) % 0xFFFF)


def create_link(node):
    link = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(link, TUNSETIFF, struct.pack("16sH22x", b"wire", IFF_TUN_NO_PI))
    script = f"""ip netns add node{node}; ip link set wire netns node{node}
        printf '%s\\n' 'addr add 10.88.0.{node}/24 dev wire' 'link set lo up' \\
            'link set wire up mtu 9000 txqueuelen 10000' | ip -n node{node} -batch -"""
    subprocess.run(["sh", "-ec", script], check=True)
    return link
