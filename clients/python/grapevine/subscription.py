"""The connections of a worker, and their credit (RDY).

One gateway reaches the jobs of all nodes, so the newest connection has all the credit. A gateway that stops keeps a
connection with running jobs open, but soon sends nothing more, and does not say so. A worker with free places therefore
leaves a connection that has running jobs and is quiet. That connection closes when its jobs have ended.

In a partial partition, a gateway misses the jobs of some nodes. So a worker with free places also moves on to the next
gateway from time to time.
"""

import asyncio
import random
import struct
import time
from collections.abc import Callable
from contextlib import suppress

import nsq  # type: ignore[import-untyped]

from .cluster import Cluster, Gateway, log
from .connection import TICK, Connection, Request, fail_all
from .errors import Refused
from .http_api import HttpApi
from .job import Job

# All in seconds.
CHECK_INTERVAL = 0.1
QUIET_MAX = 2.0
STAY_MAX = 30.0
PAUSE_AFTER_ALL_FAILED = 1.0
TOUCH_INTERVAL = 5.0
SILENCE_MAX = 12.0

CONNECTIONS_MAX = 16

# No job has this id, so a gateway answers its touch with an error.
PROBE_ID = "0" * 16
# The timestamp, the attempts and the id.
MESSAGE_HEAD = struct.Struct(">qH16s")


class Link:
    """A subscribed connection, with the jobs that came on it and have not ended."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.jobs: set[Job] = set()
        self.credit = 0
        self.opened_at = time.monotonic()
        self._touched_at = self.opened_at
        self._touch_interval = min(TOUCH_INTERVAL, connection.terms.job_timeout / 4)
        self._stopping: asyncio.Task[None] | None = None
        connection.on_tick = self._tick
        connection.on_late_answer = self._note_late_answer
        connection.on_close = self._note_close

    @property
    def is_open(self) -> bool:
        return self.connection.error is None

    @property
    def is_stopping(self) -> bool:
        return self._stopping is not None

    def set_credit(self, credit: int) -> None:
        credit = min(max(credit, 0), self.connection.terms.credit_max)
        if credit != self.credit and not self.is_stopping:
            self.credit = credit
            self.connection.send(nsq.ready(credit))

    def touch_if_due(self) -> None:
        if time.monotonic() - self._touched_at >= self._touch_interval:
            self._touched_at = time.monotonic()
            if touches := b"".join(nsq.touch(job.id) for job in self.jobs if not job.aborted.is_set()):
                self.connection.send(touches)

    def stop(self) -> asyncio.Task[None]:
        """Ends the deliveries, and tells the cluster that what follows is no crash."""

        async def announce() -> None:
            with suppress(OSError, Refused):
                await self.connection.request(b"CLS\n")

        self._stopping = self._stopping or asyncio.create_task(announce())
        return self._stopping

    def close(self) -> asyncio.Task[None]:
        stopping = self.stop()
        stopping.add_done_callback(lambda _: self.connection.close())
        return stopping

    def _tick(self) -> None:
        self.touch_if_due()
        # Heartbeats are too rare to tell whether a gateway hangs.
        if SILENCE_MAX / 2 <= self.connection.silent_for < SILENCE_MAX / 2 + TICK:
            self.connection.send(nsq.touch(PROBE_ID))
        elif self.connection.silent_for > SILENCE_MAX:
            self.connection.close(ConnectionError("the gateway has stopped answering"))

    def _note_late_answer(self, error: str) -> None:
        if PROBE_ID in error:
            return
        log.warning("%s: %s", self.connection.gateway, error)
        for job in self.jobs:
            if job.id in error:
                job.aborted.set()

    def _note_close(self, error: Exception, unanswered: list[Request]) -> None:
        fail_all(error, unanswered)
        if self.jobs and not self.is_stopping:
            log.warning("%s: %s", self.connection.gateway, error)
        for job in self.jobs:
            job.aborted.set()


class Subscription:
    def __init__(
        self, cluster: Cluster, topic: str, channel: str, concurrency: int, on_job: Callable[[Link, Job], None]
    ) -> None:
        self._cluster = cluster
        self._http = HttpApi(cluster)
        self._subscribe = nsq.subscribe(topic, channel)
        self._concurrency = concurrency
        self._on_job = on_job
        # The newest is last. A lost one stays until its handlers have returned, because they keep their places.
        self._links: list[Link] = []
        # Workers begin at random, so that they spread over the gateways.
        self._next = random.randrange(len(cluster.gateways))
        self._quiet_since = time.monotonic()

    async def maintain(self) -> None:
        """Runs until it is cancelled, or until its first subscription is refused."""
        failures = 0
        while True:
            if self._needs_link():
                failures = 0 if await self._add_link() else failures + 1
                if failures >= len(self._cluster.gateways):
                    failures = 0
                    await asyncio.sleep(PAUSE_AFTER_ALL_FAILED)
            await asyncio.sleep(CHECK_INTERVAL)

    def release(self, link: Link, job: Job) -> None:
        """Frees the credit of a job that has ended."""
        link.jobs.remove(job)
        # Handlers that block, one after the other, leave no turn for a tick.
        for each in self._links:
            each.touch_if_due()
        self._share_credit()

    def stop(self) -> None:
        for link in self._links:
            link.stop()

    async def close(self) -> None:
        await asyncio.gather(*(link.close() for link in self._links))

    def _job_count(self) -> int:
        return sum(len(link.jobs) for link in self._links)

    def _needs_link(self) -> bool:
        if not self._links or not self._links[-1].is_open:
            return True
        newest = self._links[-1]
        now = time.monotonic()
        is_full = self._job_count() >= self._concurrency
        # A gateway that stops closes a connection without jobs by itself.
        if is_full or not newest.jobs:
            self._quiet_since = now
        if is_full or len(self._links) >= CONNECTIONS_MAX:
            return False
        has_stayed_long = len(self._cluster.gateways) > 1 and now - newest.opened_at > STAY_MAX
        return has_stayed_long or now - self._quiet_since > QUIET_MAX

    async def _choose_gateway(self) -> Gateway:
        """The next one that is ready. One that is cut off has jobs that the others have finished or cancelled."""
        gateways = self._cluster.gateways
        turns = [(self._next + step) % len(gateways) for step in range(len(gateways))]
        # If none is ready, one may still have jobs, or only its HTTP port is closed.
        chosen = turns[0]
        if len(gateways) > 1:
            for index in turns:
                if await self._http.is_ready(gateways[index]):
                    chosen = index
                    break
        self._next = (chosen + 1) % len(gateways)
        return gateways[chosen]

    async def _add_link(self) -> bool:
        gateway = await self._choose_gateway()
        connection = Connection(self._cluster, gateway)
        try:
            await connection.request(self._subscribe)
        except (OSError, Refused) as error:
            # Later, the cause may be one node's auth file.
            if isinstance(error, Refused) and not self._links:
                raise
            log.warning("%s: %s", gateway, error)
            return False
        except asyncio.CancelledError:
            connection.close()
            raise
        link = Link(connection)
        connection.on_message = lambda content: self._receive(link, content)
        self._links.append(link)
        self._share_credit()
        return True

    def _receive(self, link: Link, content: bytes) -> None:
        timestamp, attempt, message_id = MESSAGE_HEAD.unpack_from(content)
        if link.is_stopping:
            link.connection.send(nsq.requeue(message_id))
            return
        job = Job(content[MESSAGE_HEAD.size :], message_id.decode(), attempt, timestamp)
        link.jobs.add(job)
        self._quiet_since = time.monotonic()
        self._share_credit()
        self._on_job(link, job)

    def _share_credit(self) -> None:
        *older, newest = self._links
        for link in older:
            link.set_credit(0)
            if not link.jobs:
                link.close()
                self._links.remove(link)
        newest.set_credit(self._concurrency - sum(len(link.jobs) for link in older))
