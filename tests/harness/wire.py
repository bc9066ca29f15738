"""Speaks HTTP and the NSQ protocol to one address."""

import http.client
import json
import select
import socket
import ssl
import struct
from contextlib import closing
from dataclasses import dataclass
from typing import Any

Address = tuple[str, int]

RESPONSE, ERROR, MESSAGE = range(3)

# Longer than a busy machine stalls a node, and shorter than the longest freeze, so that some requests do time out.
TIMEOUT = 8.0


class Refused(OSError):
    """The node answered with an error. Any other OSError leaves open what the node did."""


@dataclass
class Access:
    """What a client shows to a secured cluster."""

    tls: ssl.SSLContext | None = None
    secret: str = ""
    # The name that the certificate must have, if not the one that is dialled.
    server_name: str = ""

    def encrypt(self, plain: socket.socket, address: Address) -> socket.socket:
        return self.tls.wrap_socket(plain, server_hostname=self.server_name or address[0]) if self.tls else plain


# Serves all requests and connections that name no other. A scenario with a secured cluster fills it in.
usual = Access()


def request(
    address: Address,
    method: str,
    path: str,
    body: bytes | None = None,
    access: Access = usual,
    timeout: float = TIMEOUT,
) -> bytes:
    headers = {"Authorization": f"Bearer {access.secret}"} if access.secret else {}
    with closing(http.client.HTTPConnection(*address, timeout=timeout)) as connection:
        connection.connect()
        connection.sock = access.encrypt(connection.sock, address)
        try:
            connection.request(method, path, body, headers)
            answer = connection.getresponse()
            text = answer.read()
        except http.client.HTTPException as error:
            raise ConnectionError(f"{method} {path}: {error!r}") from error
    if answer.status != 200:
        raise Refused(f"{method} {path}: {answer.status} {text.decode(errors='replace')}")
    return text


def get_json(address: Address, path: str, access: Access = usual, timeout: float = TIMEOUT) -> Any:
    return json.loads(request(address, "GET", path, access=access, timeout=timeout))


def sized(data: bytes) -> bytes:
    return struct.pack(">I", len(data)) + data


class Connection:
    """A client's TCP connection. It answers heartbeats by itself."""

    def __init__(self, address: Address, access: Access = usual, timeout: float = TIMEOUT) -> None:
        self.address = address
        self.timeout = timeout
        self.socket = socket.create_connection(address, timeout=timeout)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.buffer = b""
        self.socket.sendall(b"  V2")
        if access.tls:
            self.answer_to("IDENTIFY", b'{"feature_negotiation": true, "tls_v1": true}')
            self.socket = access.encrypt(self.socket, address)
            if self.frame(self.timeout) != (RESPONSE, b"OK"):
                raise ConnectionError("no OK after the TLS handshake")
        if access.secret:
            self.answer_to("AUTH", access.secret.encode())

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
            elif not self._is_readable(seconds):
                return None
            elif more := self.socket.recv(65536):
                self.buffer += more
            else:
                raise ConnectionError("the node closed the connection")

    def _is_readable(self, seconds: float) -> bool:
        # `select` fails for file descriptors above 1,023, which a benchmark with many connections may reach.
        poller = select.poll()
        poller.register(self.socket, select.POLLIN)
        return bool(poller.poll(seconds * 1000))

    def answer_to(self, line: str, body: bytes | None = None) -> bytes:
        """Sends a command and waits for its response."""
        self.send(line, body)
        answer = self.frame(self.timeout)
        if answer is None:
            raise TimeoutError(f"no answer to {line}")
        if answer[0] != RESPONSE:
            raise Refused(f"{line}: {answer[1].decode(errors='replace')}")
        return answer[1]

    def command(self, line: str, body: bytes | None = None) -> None:
        """Sends a command and waits for its OK."""
        answer = self.answer_to(line, body)
        if answer != b"OK":
            raise Refused(f"{line}: {answer.decode(errors='replace')}")
