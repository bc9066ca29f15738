"""Runs jobs."""

import asyncio
import inspect
import math
import signal
from annotationlib import Format
from collections.abc import Callable
from typing import cast

import nsq  # type: ignore[import-untyped]

from .cluster import Cluster, is_name, log
from .errors import Hopeless, RetryAfter
from .http_api import Call, HttpApi
from .job import Job
from .subscription import Link, Subscription
from .threads import Threads

Handler = Callable[[bytes], object]
JobHandler = Callable[[bytes, Job], object]

# All in seconds.
REJECT_TIME = 15
# For handlers to return after their jobs were aborted at a shutdown.
ABORT_TIME = 1
# Without a policy, a job that fails would otherwise come again at once. A longer backoff of the policy wins.
RETRY_DELAY_MIN = 1

_SIGNALS = signal.SIGTERM, signal.SIGINT
# Of the workers that run until a signal. A loop has only one handler for each signal.
_stop_events: set[asyncio.Event] = set()


class Worker:
    """Calls `handler` for up to `concurrency` jobs at a time.

    A handler gets the body. If it needs a second argument, that is the `Job`. One that is written with `async def` runs
    in the event loop, and any other in one of the worker's threads.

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
        # The body of a generator would never run.
        if not callable(handler) or inspect.isgeneratorfunction(handler) or inspect.isasyncgenfunction(handler):
            raise TypeError("the handler must be a function that does not yield")
        self.topic = topic
        self.channel = channel
        self.handler = handler
        self.concurrency = concurrency
        self.cluster = cluster or Cluster()
        self.shutdown_time = shutdown_time

    async def run(self) -> None:
        """Works until SIGTERM or SIGINT, which stop all workers. It replaces the handlers of these signals."""
        loop = asyncio.get_running_loop()
        for number in _SIGNALS:
            loop.add_signal_handler(number, _stop_all)
        stopping = asyncio.Event()
        _stop_events.add(stopping)
        try:
            await self.run_until(stopping)
        finally:
            _stop_events.remove(stopping)
            if not _stop_events:
                for number in _SIGNALS:
                    loop.remove_signal_handler(number)

    async def run_until(self, stopping: asyncio.Event) -> None:
        """Works until the event is set, which several workers may share. Raises `Refused` for a wrong secret."""
        if not isinstance(stopping, asyncio.Event):
            raise TypeError("a worker stops by an asyncio.Event")
        await _Run(self).until(stopping)


def _stop_all() -> None:
    for stopping in _stop_events:
        stopping.set()


def _with_job(handler: Handler | JobHandler) -> JobHandler:
    try:
        # An annotation may name a type that is imported only for checkers.
        inspect.signature(handler, annotation_format=Format.FORWARDREF).bind(b"")
    except TypeError:
        return cast(JobHandler, handler)
    return lambda body, job: cast(Handler, handler)(body)


class _Run:
    def __init__(self, worker: Worker) -> None:
        self.worker = worker
        self.handler = _with_job(worker.handler)
        self.is_async = inspect.iscoroutinefunction(worker.handler)
        self.threads = Threads(worker.concurrency)
        self.http = HttpApi(worker.cluster)
        self.subscription = Subscription(worker.cluster, worker.topic, worker.channel, worker.concurrency, self.accept)
        # The credit is not enough: jobs may be on their way while it moves to another connection.
        self.places = asyncio.Semaphore(worker.concurrency)
        self.tasks: dict[Job, asyncio.Task[None]] = {}
        self.running: set[Job] = set()
        self.is_cancelling = False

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
            self.is_cancelling = True
            for task in self.tasks.values():
                task.cancel()
            await self.wait_for_jobs(ABORT_TIME)
            self.threads.close()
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
        answer = None
        try:
            if await self.take_place(job):
                answer = await self.work(job)
        finally:
            link.connection.send(answer or nsq.requeue(job.id))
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

    async def work(self, job: Job) -> bytes | None:
        """Returns the answer for the gateway, or `None` to hand the job back."""
        try:
            try:
                await self.call_handler(job)
                # The handler may have returned early.
                if job.aborted.is_set():
                    log.warning("%s was aborted in attempt %d", job.id, job.attempt)
                    return None
                log.info("%s is done", job.id)
            except Hopeless as error:
                await self.reject(job, str(error))
                log.info("%s is rejected: %s", job.id, error)
            # A rejected job too keeps its credit until it is finished.
            answer: bytes = nsq.finish(job.id)
        except RetryAfter as error:
            log.info("%s is deferred in attempt %d: %s", job.id, job.attempt, error)
            answer = nsq.requeue(job.id, max(math.ceil(error.seconds * 1000), 0))
        except (Exception, BaseExceptionGroup, SystemExit, asyncio.CancelledError) as error:
            # A handler may also pass on the cancellation of another task.
            if self.is_cancelling and isinstance(error, asyncio.CancelledError):
                raise
            log.warning("%s failed in attempt %d: %r", job.id, job.attempt, error, exc_info=error)
            answer = nsq.requeue(job.id, RETRY_DELAY_MIN * 1000)
        return answer

    async def call_handler(self, job: Job) -> None:
        if self.is_async:
            result = self.handler(job.body, job)
        else:
            result = await self.threads.run(lambda: self.handler(job.body, job))
        # A lambda may return a coroutine too.
        if inspect.isawaitable(result):
            await result

    async def reject(self, job: Job, reason: str) -> None:
        query = {
            "topic": self.worker.topic,
            "channel": self.worker.channel,
            "id": job.id,
            "timestamp": job.timestamp,
            # A reason may have 1,024 bytes, and a character has up to four.
            "reason": reason[:256].encode(errors="replace"),
        }
        answer = await Call(self.http, REJECT_TIME).in_thread(Call.post, "/message/reject", query)
        answer.check()
