"""One connection to a gateway, in an event loop."""

import asyncio
import socket
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import cast

import nsq  # type: ignore[import-untyped]

from . import wire
from .cluster import ATTEMPT_TIME, Cluster, Gateway
from .errors import QueueFull, Refused
from .threads import Threads

# Times are counted in ticks of so many seconds. A blocked loop misses them, and so does not blame the gateway.
TICK = 0.25

# The requests that are sent and not answered. One is sent whatever its size.
SENT_MAX = 1024
SENT_BYTES_MAX = 1 << 20

# These say that a job is no longer ours.
LATE_ANSWERS = (b"E_FIN_FAILED", b"E_REQ_FAILED", b"E_TOUCH_FAILED")

# They resolve a name, and try each of its addresses.
_dialers = Threads(32)


@dataclass(slots=True, eq=False)
class Request:
    """A command that gets an answer."""

    # It is called only when the command is sent, so that a waiting one takes no copy of its body.
    encode: Callable[[], bytes]
    answer: asyncio.Future[None]
    topic: str = ""
    waits_since: float = field(default_factory=time.monotonic)
    times_sent: int = 0
    size: int = 0

    def end(self, error: Exception | None) -> None:
        if self.answer.cancelled():
            return
        if error is None:
            self.answer.set_result(None)
        else:
            self.answer.set_exception(error)


def fail_all(error: Exception, unanswered: list[Request]) -> None:
    for request in unanswered:
        request.end(error)


class Connection(asyncio.Protocol):
    """Connects in the background, after `pause` seconds. It ends with its loop, and stays closed after an error."""

    terms: wire.Terms

    def __init__(self, cluster: Cluster, gateway: Gateway, pause: float = 0) -> None:
        self.gateway = gateway
        self.on_message: Callable[[bytes], None] = lambda content: None
        self.on_late_answer: Callable[[str], None] = lambda error: None
        self.on_tick: Callable[[], None] = lambda: None
        self.on_close: Callable[[Exception, list[Request]], None] = fail_all
        # Why it is closed.
        self.error: Exception | None = None
        self.has_opened = False
        self.confirmed_at = 0.0
        # The seconds since anything has come, and since an answer has come that was waited for.
        self.silent_for = 0.0
        self._stalled_for = 0.0

        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        self._frames = wire.Frames()
        self._handshake_answer: asyncio.Future[bytes] = self._loop.create_future()
        self._waiting: deque[Request] = deque()
        # A gateway answers in the order of the commands.
        self._sent: deque[Request] = deque()
        self._sent_bytes = 0
        self._will_send = False
        self._is_closing = False
        self._task = self._loop.create_task(self._run(cluster, pause))

    def submit(self, request: Request) -> None:
        self._waiting.append(request)
        if not self._sent:
            self._send_waiting()
        elif not self._will_send:
            # Those of one turn of the loop share a system call.
            self._will_send = True
            self._loop.call_soon(self._send_waiting)

    async def request(self, command: bytes) -> None:
        """Sends a command, and waits for its answer. Raises `Refused` or an `OSError`."""
        if self.error is not None:
            raise self.error
        request = Request(lambda: command, self._loop.create_future())
        self.submit(request)
        await request.answer

    def send(self, command: bytes) -> None:
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(command)

    def close_when_answered(self) -> None:
        self._is_closing = True
        if not self._sent and not self._waiting:
            self.close()

    def close(self, error: Exception | None = None) -> None:
        """Without an error, what has been sent is still written."""
        if self.error is not None:
            return
        self.error = error or ConnectionError("the connection is closed")
        self._task.cancel()
        if self._transport is not None:
            if error is None:
                self._transport.close()
            else:
                self._transport.abort()
        unanswered = [request for request in (*self._sent, *self._waiting) if not request.answer.cancelled()]
        self._sent.clear()
        self._waiting.clear()
        self.on_close(self.error, unanswered)

    def data_received(self, data: bytes) -> None:
        self.silent_for = 0
        try:
            for kind, content in self._frames.feed(data):
                if self.error is None:
                    self._receive(kind, content)
        except ConnectionError as error:
            self.close(error)
        self._send_waiting()
        if self._is_closing:
            self.close_when_answered()

    def connection_lost(self, error: Exception | None) -> None:
        self.close(error)

    async def _run(self, cluster: Cluster, pause: float) -> None:
        try:
            await asyncio.sleep(pause)
            address = self.gateway.host, self.gateway.tcp_port
            connected = await _dialers.run(lambda: socket.create_connection(address, ATTEMPT_TIME))
            async with asyncio.timeout(ATTEMPT_TIME):
                await self._shake_hands(cluster, connected)
            self.has_opened = True
            self._send_waiting()
            while not self._sent or self._stalled_for <= wire.answer_time(self._sent[0].size):
                await asyncio.sleep(TICK)
                self.silent_for += TICK
                self._stalled_for = self._stalled_for + TICK if self._sent else 0
                self.on_tick()
            raise TimeoutError
        except TimeoutError:
            self.close(ConnectionError("no answer in time"))
        except Exception as error:
            self.close(error)
        finally:
            # `asyncio.run` cancels this task as it ends.
            self.close()

    async def _shake_hands(self, cluster: Cluster, connected: socket.socket) -> None:
        peer = connected.getpeername()[0]
        connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
        self._transport, _ = await self._loop.create_connection(lambda: self, sock=connected)
        self.send(wire.greeting(cluster))
        self.terms = wire.Terms.accept(await self._handshake_answer, cluster, peer)
        if self.terms.has_tls:
            self._frames = wire.Frames()
            self._handshake_answer = self._loop.create_future()
            secured = await self._loop.start_tls(self._transport, self, cluster.tls, server_hostname=self.gateway.host)
            self._transport = cast(asyncio.Transport, secured)
            await self._handshake_answer
        if self.terms.auth:
            self._handshake_answer = self._loop.create_future()
            self.send(self.terms.auth)
            await self._handshake_answer

    def _send_waiting(self) -> None:
        self._will_send = False
        commands = []
        while self.has_opened and self._waiting and len(self._sent) < SENT_MAX and self._sent_bytes < SENT_BYTES_MAX:
            request = self._waiting.popleft()
            if request.answer.cancelled():
                continue
            commands.append(request.encode())
            request.size = len(commands[-1])
            request.times_sent += 1
            self._sent.append(request)
            self._sent_bytes += request.size
        if commands:
            self.send(b"".join(commands))

    def _receive(self, kind: int, content: bytes) -> None:
        if kind == wire.MESSAGE:
            self.on_message(content)
        elif kind == wire.ERROR:
            self._receive_error(content)
        elif content == wire.HEARTBEAT:
            self.send(nsq.nop())
        elif self.has_opened:
            self._answer(None)
        elif not self._handshake_answer.done():
            self._handshake_answer.set_result(content)

    def _receive_error(self, content: bytes) -> None:
        if content.startswith(LATE_ANSWERS):
            self.on_late_answer(content.decode(errors="replace"))
            return
        error = wire.error_of(content)
        if isinstance(error, QueueFull | Refused):
            self._answer(error)
        if not isinstance(error, QueueFull):
            self.close(error)

    def _answer(self, error: Exception | None) -> None:
        if self._sent:
            request = self._sent.popleft()
            self._sent_bytes -= request.size
            self._stalled_for = 0
            self.confirmed_at = time.monotonic()
            request.end(error)
