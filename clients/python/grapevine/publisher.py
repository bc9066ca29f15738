"""Publishes, finds and cancels jobs in an event loop."""

import asyncio
import time

from . import finding
from .cluster import RETRY_PAUSE, Cluster, log
from .connection import Connection, Request, fail_all
from .errors import Refused, Unavailable
from .finding import CancelResult, JobStatus
from .http_api import Call, HttpApi
from .wire import Publish


class Publisher:
    """Stays with one gateway until that fails. Tasks may share it, and each event loop gets its own connection."""

    def __init__(self, cluster: Cluster | None = None) -> None:
        self._cluster = cluster or Cluster()
        self._http = HttpApi(self._cluster)
        self._connections: dict[asyncio.AbstractEventLoop, Connection] = {}
        self._current = 0

    async def publish(self, topic: str, body: bytes | str, *, delay: float = 0, key: str = "", id: str = "") -> None:
        """Returns when the cluster has stored the job.

        Raises `Refused` or `QueueFull` at once, or `Unavailable` after `retry_time`. `delay` is in seconds. `key` is
        the ordering key, and `id` serves deduplication, `find` and `cancel`.
        """
        command = Publish.of(topic, body, delay, key, id)
        loop = asyncio.get_running_loop()
        request = Request(command.encode, loop.create_future(), topic)
        connection = self._connections.get(loop) or self._connect(loop, 0)
        connection.submit(request)
        await request.answer

    async def find(self, topic: str, channel: str, id: str) -> JobStatus:
        """Finds a job by the id with which it was published. The topic needs the policy `once`."""
        return await Call(self._http, self._cluster.retry_time).in_thread(finding.find, topic, channel, id)

    async def cancel(self, topic: str, channel: str, id: str) -> CancelResult:
        """Cancels a job that no worker has. `Unavailable` means that no gateway has got the request."""
        return await Call(self._http, self._cluster.retry_time).in_thread(finding.cancel, topic, channel, id)

    def close(self) -> None:
        """Closes the connections when their publishes are answered. A later publish opens another."""
        self._forget_closed_loops()
        for loop, connection in list(self._connections.items()):
            loop.call_soon_threadsafe(connection.close_when_answered)

    def _forget_closed_loops(self) -> None:
        """A loop may be closed without cancelling its tasks."""
        for loop in list(self._connections):
            if loop.is_closed():
                self._connections.pop(loop, None)

    def _connect(self, loop: asyncio.AbstractEventLoop, pause: float) -> Connection:
        self._forget_closed_loops()
        index = self._current
        connection = Connection(self._cluster, self._cluster.gateways[index], pause)

        def on_close(error: Exception, unanswered: list[Request]) -> None:
            del self._connections[loop]
            if not unanswered:
                return
            if isinstance(error, Refused) and not connection.has_opened:
                fail_all(error, unanswered)
            elif isinstance(error, Refused):
                # It was another job that the gateway has refused.
                self._repeat(loop, unanswered, 0)
            else:
                self._current = (index + 1) % len(self._cluster.gateways)
                self._repeat(loop, self._without_expired(connection, unanswered), RETRY_PAUSE)

        connection.on_close = on_close
        self._connections[loop] = connection
        return connection

    def _without_expired(self, failed: Connection, unanswered: list[Request]) -> list[Request]:
        """Ends the publishes whose time is over. Returns the others, in the order for their next attempt."""
        failure = f"{failed.gateway}: {failed.error}"
        expired_before = time.monotonic() - self._cluster.retry_time
        remaining = []
        for request in unanswered:
            # The wait behind publishes that were being confirmed does not count.
            if request.times_sent <= 1:
                request.waits_since = max(request.waits_since, failed.confirmed_at)
            if request.waits_since < expired_before:
                request.end(Unavailable(failure))
            else:
                remaining.append(request)
        if remaining:
            log.warning("%s", failure)
        # The oldest publish may be the cause, so its topic lets the others go first.
        return sorted(remaining, key=lambda request: request.topic == unanswered[0].topic)

    def _repeat(self, loop: asyncio.AbstractEventLoop, requests: list[Request], pause: float) -> None:
        if requests:
            connection = self._connect(loop, pause)
            for request in requests:
                connection.submit(request)
