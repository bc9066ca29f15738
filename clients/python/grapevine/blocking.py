"""Publishes, finds and cancels jobs without an event loop."""

import os
import socket
import time
from contextlib import suppress

from . import finding, wire
from .cluster import ATTEMPT_TIME, Cluster, Gateway
from .errors import QueueFull
from .finding import CancelResult, JobStatus
from .http_api import Call, HttpApi
from .rotation import Rotation

IDLE_CONNECTIONS_MAX = 64
# In seconds. Nothing answers the heartbeats of an idle connection, so the gateway closes it after a minute.
IDLE_TIME_MAX = 45.0


class BlockingPublisher:
    """A `Publisher` whose calls block. Threads may share it, and so may processes that are forked later."""

    def __init__(self, cluster: Cluster | None = None) -> None:
        self._cluster = cluster or Cluster()
        self._http = HttpApi(self._cluster)
        self._rotation = Rotation(self._cluster)
        # A call takes one out for itself. That needs no lock, which a fork could copy while it is held.
        self._idle: list[_Connection] = []

    def publish(self, topic: str, body: bytes | str, *, delay: float = 0, key: str = "", id: str = "") -> None:
        """See `Publisher.publish`."""
        command = wire.Publish.of(topic, body, delay, key, id).encode()
        deadline = time.monotonic() + self._cluster.retry_time
        self._rotation.repeat(lambda gateway: self._attempt(gateway, command), lambda: time.monotonic() > deadline)

    def find(self, topic: str, channel: str, id: str) -> JobStatus:
        """See `Publisher.find`."""
        return finding.find(Call(self._http, self._cluster.retry_time), topic, channel, id)

    def cancel(self, topic: str, channel: str, id: str) -> CancelResult:
        """See `Publisher.cancel`."""
        return finding.cancel(Call(self._http, self._cluster.retry_time), topic, channel, id)

    def close(self) -> None:
        """Closes the idle connections. A later publish opens another."""
        self._take_idle(None)

    def _attempt(self, gateway: Gateway, command: bytes) -> None:
        if connection := self._take_idle(gateway):
            try:
                return self._publish_on(connection, command)
            except (QueueFull, TimeoutError):
                raise
            except OSError:
                # The gateway has probably closed it in the meantime, which is no failure.
                pass
        self._publish_on(_Connection(self._cluster, gateway), command)

    def _publish_on(self, connection: _Connection, command: bytes) -> None:
        is_usable = False
        try:
            connection.request(command)
            is_usable = True
        except QueueFull:
            is_usable = True
            raise
        finally:
            if is_usable and len(self._idle) < IDLE_CONNECTIONS_MAX:
                self._idle.append(connection)
            else:
                connection.close()

    def _take_idle(self, gateway: Gateway | None) -> _Connection | None:
        """Returns a usable connection to this gateway, and closes the others that it meets."""
        with suppress(IndexError):
            while True:
                connection = self._idle.pop()
                if connection.gateway is gateway and connection.is_usable():
                    return connection
                connection.close()
        return None


class _Connection:
    def __init__(self, cluster: Cluster, gateway: Gateway) -> None:
        self.gateway = gateway
        self._pid = os.getpid()
        self._used_at = time.monotonic()
        self._frames = wire.Frames()
        self._socket = socket.create_connection((gateway.host, gateway.tcp_port), ATTEMPT_TIME)
        try:
            self._shake_hands(cluster)
        except BaseException:
            self.close()
            raise

    def is_usable(self) -> bool:
        """After a fork, the parent may still use the socket."""
        return self._pid == os.getpid() and time.monotonic() - self._used_at < IDLE_TIME_MAX

    def request(self, command: bytes) -> bytes:
        self._used_at = time.monotonic()
        # A change costs a system call.
        if (seconds := round(wire.answer_time(len(command)))) != self._socket.gettimeout():
            self._socket.settimeout(seconds)
        self._socket.sendall(command)
        return self._read_answer()

    def close(self) -> None:
        """Sends nothing, so it leaves a parent's connection alone."""
        self._socket.close()

    def _shake_hands(self, cluster: Cluster) -> None:
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
        peer = self._socket.getpeername()[0]
        terms = wire.Terms.accept(self.request(wire.greeting(cluster)), cluster, peer)
        if terms.has_tls:
            self._frames = wire.Frames()
            self._socket = cluster.tls.wrap_socket(self._socket, server_hostname=self.gateway.host)
            self._read_answer()
        if terms.auth:
            self.request(terms.auth)

    def _read_answer(self) -> bytes:
        while data := self._socket.recv(1 << 16):
            for kind, content in self._frames.feed(data):
                if kind == wire.ERROR:
                    raise wire.error_of(content)
                if content != wire.HEARTBEAT:
                    return content
        raise ConnectionError("the connection is closed")
