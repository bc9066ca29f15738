"""One connection to a gateway.

It is pynsq's `AsyncConn`. `Reader` hides which jobs a lost connection had, and divides its credit among the gateways.
`Writer` gives the error of one publish to all that wait.
"""

import asyncio
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import nsq  # type: ignore[import-untyped]

from .cluster import ATTEMPT_TIME, Cluster, Gateway, log
from .errors import Refused

# All in seconds.
HEARTBEAT_INTERVAL = 5
SILENCE_MAX = 12
MESSAGE_TIMEOUT = 20

# Every gateway would give the same answer.
REFUSALS = ("E_BAD_", "E_INVALID", "E_UNAUTHORIZED", "E_AUTH_FAILED", "E_AUTH_FIRST", "E_AUTH_DISABLED")
# These say that a job is no longer ours. All other errors end the connection.
LATE_ANSWERS = ("E_FIN_FAILED", "E_REQ_FAILED", "E_TOUCH_FAILED")


class _Conn(nsq.AsyncConn):  # type: ignore[misc]
    def _connect_callback(self, connected: "asyncio.Future[object]") -> None:
        # pynsq has no event for this failure, and would log a traceback.
        try:
            super()._connect_callback(connected)
        except OSError as error:
            self.trigger("error", conn=self, error=getattr(error, "real_error", None) or error)


class Connection:
    """Connects in the background. After an error it stays closed."""

    def __init__(self, cluster: Cluster, gateway: Gateway) -> None:
        self.gateway = gateway
        self.on_message: Callable[[nsq.Message], None] = lambda message: None
        self.on_late_answer: Callable[[str], None] = lambda error: None
        self.on_close: Callable[[Exception], None] = lambda error: None
        # Why it is closed.
        self.error: Exception | None = None
        self._has_opened = False
        self._is_settled = asyncio.Event()
        # A gateway answers in the order of the commands.
        self._answers: deque[asyncio.Future[None]] = deque()
        self._conn = _Conn(
            gateway.host,
            gateway.tcp_port,
            heartbeat_interval=HEARTBEAT_INTERVAL,
            msg_timeout=MESSAGE_TIMEOUT,
            **cluster.pynsq_options(),
        )
        # The event `close` would overtake an error that is still in the buffer. An `error` follows it in any case.
        self._conn.on("error", self._handle_error)
        self._conn.on("ready", self._handle_ready)
        self._conn.on("message", lambda conn, message: self.on_message(message))
        self._watchdog = asyncio.get_running_loop().call_later(1, self._check_silence)
        try:
            self._conn.connect()
        except OSError as error:
            self.close(error)

    @property
    def credit_max(self) -> int:
        return int(self._conn.max_rdy_count)

    async def request(self, command: bytes) -> None:
        """Sends a command, and waits for its answer. Raises `Refused` or an `OSError`."""
        try:
            async with asyncio.timeout(ATTEMPT_TIME):
                await self._is_settled.wait()
                if self.error is not None:
                    # If a command was refused, it was another one.
                    raise ConnectionError(str(self.error)) if self._has_opened else self.error
                answer = asyncio.get_running_loop().create_future()
                self._answers.append(answer)
                self.send(command)
                await answer
        except TimeoutError:
            error = ConnectionError("no answer in time")
            self.close(error)
            raise error from None

    def send(self, command: bytes) -> None:
        # The reading side reports a closed stream.
        with suppress(OSError):
            self._conn.send(command)

    def close(self, error: Exception | None = None) -> None:
        # There is no stream during the TLS handshake, so the event `ready` calls this again.
        if self._conn.stream is not None:
            self._conn.close()
        if self.error is not None:
            return
        self.error = error or ConnectionError("the connection is closed")
        self._watchdog.cancel()
        self._is_settled.set()
        while self._answers:
            self._answer(ConnectionError(str(self.error)))
        self.on_close(self.error)

    def _answer(self, error: Exception | None) -> None:
        if not self._answers:
            return
        answer = self._answers.popleft()
        if answer.cancelled():
            return
        if error is None:
            answer.set_result(None)
        else:
            answer.set_exception(error)

    def _handle_ready(self, conn: Any) -> None:
        if self.error is not None:
            self.close()
            return
        self._has_opened = True
        self._is_settled.set()
        # pynsq is still handing the handshake's last response to its listeners.
        asyncio.get_running_loop().call_soon(conn.on, "response", lambda conn, data: self._answer(None))

    def _handle_error(self, conn: Any, error: Exception) -> None:
        if isinstance(error, nsq.protocol.IntegrityError | nsq.protocol.ConnectionClosedError):
            self.close()
            return
        is_from_gateway = type(error) is nsq.Error
        text = error.args[0].decode(errors="replace") if is_from_gateway else str(error)
        if text.startswith(LATE_ANSWERS):
            log.warning("%s: %s", self.gateway, text)
            self.on_late_answer(text)
            return
        failure = Refused(text) if text.startswith(REFUSALS) else ConnectionError(text)
        self._answer(failure)
        self.close(failure)

    def _check_silence(self) -> None:
        if time.time() - self._conn.last_recv_timestamp > SILENCE_MAX:
            self.close(ConnectionError("the heartbeats have stopped"))
        else:
            self._watchdog = asyncio.get_running_loop().call_later(1, self._check_silence)
