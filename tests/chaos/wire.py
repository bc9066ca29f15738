"""Speaks HTTP and the NSQ protocol to one address."""

import http.client
import json
import select
import socket
import struct
from contextlib import closing
from typing import Any

Address = tuple[str, int]

RESPONSE, ERROR, MESSAGE = range(3)

# Longer than a busy machine stalls a node, and shorter than the longest freeze, so that some requests do time out.
TIMEOUT = 8.0


class Refused(OSError):
    """The node answered with an error. Any other OSError leaves open what the node did."""


def request(address: Address, method: str, path: str, body: bytes | None = None) -> bytes:
    with closing(http.client.HTTPConnection(*address, timeout=TIMEOUT)) as connection:
        try:
            connection.request(method, path, body)
            answer = connection.getresponse()
            text = answer.read()
        except http.client.HTTPException as error:
            raise ConnectionError(f"{method} {path}: {error!r}") from error
    if answer.status != 200:
        raise Refused(f"{method} {path}: {answer.status} {text.decode(errors='replace')}")
    return text


def get_json(address: Address, path: str) -> Any:
    return json.loads(request(address, "GET", path))


def sized(data: bytes) -> bytes:
    return struct.pack(">I", len(data)) + data


class Connection:
    """A client's TCP connection. It answers heartbeats by itself."""

    def __init__(self, address: Address) -> None:
        self.socket = socket.create_connection(address, timeout=TIMEOUT)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.buffer = b""
        self.socket.sendall(b"  V2")

    def close(self) -> None:
        self.socket.close()

    def send(self, line: str, body: bytes | None = None) -> None:
        self.socket.sendall(f"{line}\n".encode() + (b"" if body is None else sized(body)))

    def frame(self, seconds: float) -> tuple[int, bytes] | None:
        """The next frame's type and content, or None after that much silence."""
        while True:
            end = 4 + int.from_bytes(self.buffer[:4])
            if len(self.buffer) >= max(end, 8):
                kind, content = int.from_bytes(self.buffer[4:8]), self.buffer[8:end]
                self.buffer = self.buffer[end:]
                if (kind, content) != (RESPONSE, b"_heartbeat_"):
                    return kind, content
                self.send("NOP")
            elif not select.select([self.socket], [], [], seconds)[0]:
                return None
            elif more := self.socket.recv(65536):
                self.buffer += more
            else:
                raise ConnectionError("the node closed the connection")

    def command(self, line: str, body: bytes | None = None) -> None:
        """Sends a command and waits for its OK."""
        self.send(line, body)
        answer = self.frame(TIMEOUT)
        if answer is None:
            raise TimeoutError(f"no answer to {line}")
        if answer != (RESPONSE, b"OK"):
            raise Refused(f"{line}: {answer[1].decode(errors='replace')}")
