"""Invalid requests are refused, and slow clients delay nobody."""

import socket
from urllib.parse import urlsplit

from client import URL, get


def connect(text):
    stream = socket.create_connection(("127.0.0.1", urlsplit(URL).port))
    stream.sendall(text.encode())
    return stream


def reply(stream):
    return stream.makefile().read()


HOST = "Host: localhost\r\n"
for status, line, headers in [
    (200, "GET /?x", HOST),
    (400, "GET /", ""),
    (400, "GET /", HOST * 2),
    (400, "\x16\x03\x01", HOST),
    (403, "GET /metrics", "Host: other.test\r\n"),
    (404, "GET /../mod.rs", HOST),
    (405, "POST /", HOST),
    (413, "GET /", HOST + "Content-Length: 99999999999\r\n"),
    (413, "GET /", HOST + "Transfer-Encoding: chunked\r\n"),
    (431, "GET /" + "x" * 100_000, HOST),
    (431, "GET /", HOST + "A: b\r\n" * 100),
]:
    text = reply(connect(f"{line} HTTP/1.1\r\n{headers}\r\n"))
    assert text.startswith(f"HTTP/1.1 {status} "), (status, text)

head, body = reply(connect(f"HEAD / HTTP/1.1\r\n{HOST}\r\n")).split("\n\n")
assert body == "" and f"Content-Length: {len(get('/').encode())}\n" in head, head

# More incomplete requests than the server has room for. The newest must survive.
slow = [connect("GET /metrics HTTP/1.1\r\n") for _ in range(300)]
assert "mos_up" in get("/metrics")
slow[-1].sendall(f"{HOST}\r\n".encode())
assert "mos_up" in reply(slow[-1])
assert reply(slow[0]) == ""
