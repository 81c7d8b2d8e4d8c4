"""A ProxyCommand for ssh that delays each direction. Usage: delay.py HOST PORT MILLISECONDS"""
import os, queue, socket, sys, threading, time

delay = float(sys.argv[3]) / 1000
peer = socket.create_connection((sys.argv[1], int(sys.argv[2])))
peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)


def receive(fd, line):
    while data := os.read(fd, 1 << 18):
        line.put((time.monotonic() + delay, data))
    line.put(None)


def deliver(fd, line):
    for due, data in iter(line.get, None):
        time.sleep(max(0, due - time.monotonic()))
        while data:
            data = data[os.write(fd, data):]
    os._exit(0)


for source, sink in (0, peer.fileno()), (peer.fileno(), 1):
    line = queue.SimpleQueue()
    threading.Thread(target=receive, args=(source, line)).start()
    threading.Thread(target=deliver, args=(sink, line)).start()
