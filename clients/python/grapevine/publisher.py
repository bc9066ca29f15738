"""Publishes, finds and cancels jobs."""

import asyncio
import math
import re
import time
from dataclasses import dataclass
from datetime import UTC, datetime
from enum import StrEnum

import nsq  # type: ignore[import-untyped]

from .cluster import RETRY_PAUSE, Cluster, is_name, log
from .connection import Connection
from .errors import Refused, Unavailable
from .http_api import HttpApi, Request


class JobState(StrEnum):
    WAITING = "waiting"
    DEFERRED = "deferred"
    RUNNING = "running"
    # Its paused topic holds it back.
    PAUSED = "paused"
    # It is finished, cancelled or a dead letter, or was never published.
    NOT_FOUND = "not_found"


@dataclass(frozen=True)
class JobStatus:
    state: JobState
    attempts: int = 0
    # The end of its delay, or of its timeout if it is running.
    due: datetime | None = None


class CancelResult(StrEnum):
    # It will not run.
    CANCELLED = "cancelled"
    RUNNING = "running"
    PAUSED = "paused"
    NOT_FOUND = "not_found"
    # An attempt got no clear answer. It may have cancelled the job, or the job may have run or may still run.
    UNKNOWN = "unknown"


_STATE_OF_CODE = {"JOB_IS_RUNNING": "running", "TOPIC_IS_PAUSED": "paused", "JOB_NOT_FOUND": "not_found"}


class Publisher:
    """Stays with one gateway until that fails. The tasks of one event loop may share it."""

    def __init__(self, cluster: Cluster | None = None) -> None:
        self._cluster = cluster or Cluster()
        self._http = HttpApi(self._cluster)
        self._connection: Connection | None = None
        self._next = 0

    async def publish(self, topic: str, body: bytes, *, delay: float = 0, key: str = "", id: str = "") -> None:
        """Returns when the cluster has stored the job. Raises `Refused` at once, or `Unavailable` after `retry_time`.

        `delay` is in seconds. `key` is the ordering key, and `id` serves deduplication, `find` and `cancel`.
        """
        command = _publish_command(topic, body, delay, key, id)
        deadline = time.monotonic() + self._cluster.retry_time
        while True:
            connection = self._connect()
            try:
                return await connection.request(command)
            except OSError as error:
                if time.monotonic() > deadline:
                    raise Unavailable(f"{connection.gateway}: {error}") from error
                log.warning("%s: %s", connection.gateway, error)
            await asyncio.sleep(RETRY_PAUSE)

    async def find(self, topic: str, channel: str, id: str) -> JobStatus:
        """Finds a job by the id with which it was published. The topic needs the policy `once`."""
        request = Request("/message/find", {"topic": topic, "channel": channel, "job_id": id})
        answer = await self._http.post(request, self._cluster.retry_time)
        if answer.code in _STATE_OF_CODE:
            return JobStatus(JobState(_STATE_OF_CODE[answer.code]))
        answer.check()
        job = answer.document["jobs"][0]
        state = JobState.RUNNING if job["state"] == "in_flight" else JobState(job["state"])
        due = datetime.fromtimestamp(job["due"] / 1e9, UTC) if job["due"] else None
        return JobStatus(state, job["attempts"], due)

    async def cancel(self, topic: str, channel: str, id: str) -> CancelResult:
        """Cancels a job that no worker has. `Unavailable` means that no gateway has got the request."""
        request = Request("/message/cancel", {"topic": topic, "channel": channel, "job_id": id})
        try:
            answer = await self._http.post(request, self._cluster.retry_time)
        except Unavailable:
            if request.is_in_doubt:
                return CancelResult.UNKNOWN
            raise
        if answer.code == "JOB_NOT_FOUND" and request.is_in_doubt:
            return CancelResult.UNKNOWN
        if answer.code in _STATE_OF_CODE:
            return CancelResult(_STATE_OF_CODE[answer.code])
        answer.check()
        return CancelResult.CANCELLED

    def close(self) -> None:
        """Closes the connection. A later publish opens another."""
        if self._connection is not None:
            self._connection.close()

    def _connect(self) -> Connection:
        if self._connection is None or self._connection.error is not None:
            gateways = self._cluster.gateways
            self._connection = Connection(self._cluster, gateways[self._next])
            self._next = (self._next + 1) % len(gateways)
        return self._connection


def _publish_command(topic: str, body: bytes, delay: float, key: str, id: str) -> bytes:
    """Refuses what it can, because a gateway's refusal closes the connection of all publishes."""
    if not is_name(topic):
        raise Refused(f"E_BAD_TOPIC {topic!r} is not a valid name")
    if not body:
        raise Refused("E_BAD_MESSAGE the body is empty")
    if re.search(r"[\x00-\x20]", key + id):
        raise Refused("E_INVALID a key or an id must have no space or control character")
    words = [topic]
    if delay > 0:
        words.append(str(math.ceil(delay * 1000)))
    if key:
        words.append(f"key={key}")
    if id:
        words.append(f"id={id}")
    # pynsq's `dpub` puts the delay last, where the key and the id must be.
    command: bytes = nsq.pub(" ".join(words), body)
    return b"D" + command if delay > 0 else command
