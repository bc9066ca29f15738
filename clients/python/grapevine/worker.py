"""Runs jobs."""

import asyncio
import inspect
import math
import signal
from collections.abc import Awaitable, Callable
from typing import cast

import nsq  # type: ignore[import-untyped]

from .cluster import Cluster, is_name, log
from .errors import Hopeless, RetryAfter
from .http_api import HttpApi, Request
from .job import Job
from .subscription import Link, Subscription

Handler = Callable[[bytes], Awaitable[None]]
JobHandler = Callable[[bytes, Job], Awaitable[None]]

# All in seconds.
TOUCH_INTERVAL = 5
REJECT_TIME = 15
# For handlers to return after their jobs were aborted at a shutdown.
ABORT_TIME = 1


class Worker:
    """Calls `handler` for up to `concurrency` jobs at a time.

    A handler gets the body. If it needs a second argument, that is the `Job`.

    The job is finished if the handler returns, rejected if it raises `Hopeless`, and retried after other exceptions.
    At a stop, the running jobs have `shutdown_time` seconds.
    """

    def __init__(
        self,
        topic: str,
        channel: str,
        handler: Handler | JobHandler,
        concurrency: int = 1,
        *,
        cluster: Cluster | None = None,
        shutdown_time: float = 30,
    ) -> None:
        if not is_name(topic) or not is_name(channel):
            raise ValueError(f"{topic!r} or {channel!r} is not a valid name")
        if concurrency < 1:
            raise ValueError("concurrency must be at least 1")
        self.topic = topic
        self.channel = channel
        self.handler = handler
        self.concurrency = concurrency
        self.cluster = cluster or Cluster()
        self.shutdown_time = shutdown_time

    async def run(self) -> None:
        """Works until SIGTERM or SIGINT. It replaces the handlers of these signals."""
        stopping = asyncio.Event()
        for number in signal.SIGTERM, signal.SIGINT:
            asyncio.get_running_loop().add_signal_handler(number, stopping.set)
        await self.run_until(stopping)

    async def run_until(self, stopping: asyncio.Event) -> None:
        """Works until the event is set, which several workers may share. Raises `Refused` for a wrong secret."""
        await _Run(self).until(stopping)


def _with_job(handler: Handler | JobHandler) -> JobHandler:
    try:
        inspect.signature(handler).bind(b"")
    except TypeError:
        return cast(JobHandler, handler)
    return lambda body, job: cast(Handler, handler)(body)


class _Run:
    def __init__(self, worker: Worker) -> None:
        self.worker = worker
        self.handler = _with_job(worker.handler)
        self.http = HttpApi(worker.cluster)
        self.subscription = Subscription(worker.cluster, worker.topic, worker.channel, worker.concurrency, self.accept)
        # The credit is not enough: jobs may be on their way while it moves to another connection.
        self.places = asyncio.Semaphore(worker.concurrency)
        self.tasks: dict[Job, asyncio.Task[None]] = {}
        self.running: set[Job] = set()

    async def until(self, stopping: asyncio.Event) -> None:
        connecting = asyncio.create_task(self.subscription.maintain())
        waiting = asyncio.create_task(stopping.wait())
        try:
            await asyncio.wait([connecting, waiting], return_when=asyncio.FIRST_COMPLETED)
            if connecting.done():
                connecting.result()
            connecting.cancel()
            await self.let_jobs_end()
        finally:
            connecting.cancel()
            waiting.cancel()
            self.subscription.stop()
            for task in self.tasks.values():
                task.cancel()
            await self.wait_for_jobs(ABORT_TIME)
            await self.subscription.close()

    async def let_jobs_end(self) -> None:
        self.subscription.stop()
        log.info("stopping")
        for job in self.tasks.keys() - self.running:
            job.aborted.set()
        await self.wait_for_jobs(self.worker.shutdown_time)
        if self.tasks:
            log.warning("some jobs are still running")
        for job in self.tasks:
            job.aborted.set()
        await self.wait_for_jobs(ABORT_TIME)

    async def wait_for_jobs(self, seconds: float) -> None:
        if self.tasks:
            await asyncio.wait(self.tasks.values(), timeout=seconds)

    def accept(self, link: Link, job: Job) -> None:
        self.tasks[job] = asyncio.create_task(self.handle(link, job))

    async def handle(self, link: Link, job: Job) -> None:
        touching = asyncio.create_task(_keep_touching(link, job))
        answer = nsq.requeue(job.id)
        try:
            if await self.take_place(job):
                answer = await self.work(job)
        finally:
            touching.cancel()
            link.connection.send(answer)
            del self.tasks[job]
            if job in self.running:
                self.running.remove(job)
                self.places.release()
            self.subscription.release(link, job)

    async def take_place(self, job: Job) -> bool:
        """False if the job is aborted first."""
        if self.places.locked():
            place = asyncio.create_task(self.places.acquire())
            aborted = asyncio.create_task(job.aborted.wait())
            try:
                await asyncio.wait([place, aborted], return_when=asyncio.FIRST_COMPLETED)
            finally:
                aborted.cancel()
                place.cancel()
            if not place.done():
                return False
        else:
            await self.places.acquire()
        self.running.add(job)
        return not job.aborted.is_set()

    async def work(self, job: Job) -> bytes:
        """Returns the answer for the gateway."""
        try:
            try:
                await self.handler(job.body, job)
                # The handler may have returned early.
                if job.aborted.is_set():
                    raise RuntimeError("it was aborted")
                log.info("%s is done", job.id)
            except Hopeless as error:
                await self.reject(job, str(error))
                log.info("%s is rejected: %s", job.id, error)
            # A rejected job too keeps its credit until it is finished.
            answer: bytes = nsq.finish(job.id)
        except RetryAfter as error:
            log.info("%s is deferred in attempt %d: %s", job.id, job.attempt, error)
            answer = nsq.requeue(job.id, max(math.ceil(error.seconds * 1000), 0))
        except Exception as error:
            log.warning("%s failed in attempt %d: %s", job.id, job.attempt, error)
            # The channel's policy chooses the delay.
            answer = nsq.requeue(job.id)
        return answer

    async def reject(self, job: Job, reason: str) -> None:
        query = {
            "topic": self.worker.topic,
            "channel": self.worker.channel,
            "id": job.id,
            "timestamp": job.timestamp,
            # A reason may have 1,024 bytes, and a character has up to four.
            "reason": reason[:256].encode(errors="replace"),
        }
        answer = await self.http.post(Request("/message/reject", query), REJECT_TIME)
        answer.check()


async def _keep_touching(link: Link, job: Job) -> None:
    while True:
        await asyncio.sleep(TOUCH_INTERVAL)
        if job.aborted.is_set():
            return
        link.connection.send(nsq.touch(job.id))
