"""Stands between a package and its gateways, so that a fault concerns only one case."""

import re
import socket
import threading
import time
from collections.abc import Sequence
from contextlib import suppress

from harness.wire import Address


def accepts(address: Address) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(address) == 0


class Passage:
    """One connection through the proxy."""

    def __init__(self, client: socket.socket, server: socket.socket) -> None:
        self.client = client
        self.server = server
        self.sent = bytearray()
        self.is_open = True
        self.is_frozen = False

    def cut(self) -> None:
        for side in self.client, self.server:
            with suppress(OSError):
                side.shutdown(socket.SHUT_RDWR)


class Proxy:
    """Like a balancer, it forwards each connection to the first target that accepts it."""

    def __init__(self, targets: Sequence[Address], host: str = "127.0.0.1") -> None:
        self.targets = targets
        self.passages: list[Passage] = []
        # It is added to each positive RDY. A worker then gets surplus jobs, as when they cross a lower RDY.
        self.extra_credit = 0
        # So many connections are still to be cut when their first answer comes.
        self.answers_to_lose = 0
        # What a client can send, if that is limited.
        self.bytes_per_second = 0
        self.listener = socket.create_server((host, 0), family=socket.AF_INET6 if ":" in host else socket.AF_INET)
        self.port: int = self.listener.getsockname()[1]
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        while True:
            client, _ = self.listener.accept()
            server = self.connect()
            if server is None:
                client.close()
                continue
            passage = Passage(client, server)
            self.passages.append(passage)
            for direction in self.pass_commands, self.pass_answers:
                threading.Thread(target=direction, args=[passage], daemon=True).start()

    def connect(self) -> socket.socket | None:
        for target in self.targets:
            with suppress(OSError):
                return socket.create_connection(target)
        return None

    def pass_commands(self, passage: Passage) -> None:
        with suppress(OSError):
            while data := passage.client.recv(1 << 16):
                passage.sent += data
                if self.bytes_per_second:
                    time.sleep(len(data) / self.bytes_per_second)
                data = re.sub(rb"RDY ([1-9]\d*)\n", lambda it: b"RDY %d\n" % (int(it[1]) + self.extra_credit), data)
                if not passage.is_frozen:
                    passage.server.sendall(data)
        with suppress(OSError):
            passage.server.shutdown(socket.SHUT_WR)
        passage.is_open = False

    def pass_answers(self, passage: Passage) -> None:
        with suppress(OSError):
            while data := passage.server.recv(1 << 16):
                if self.answers_to_lose:
                    self.answers_to_lose -= 1
                    break
                if not passage.is_frozen:
                    passage.client.sendall(data)
        if not passage.is_frozen:
            passage.cut()
