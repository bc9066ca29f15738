"""Publishes and runs jobs on a Grapevine cluster, with pynsq. Copy this file into your application unchanged.

The environment names the cluster: GATEWAYS has host names such as n1,n2,n3, and CA_FILE and SECRET_FILE have paths.
"""

import asyncio
import logging
import os
import signal
import ssl
import time
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from urllib.parse import urlencode

import nsq  # type: ignore[import-untyped]
from tornado.httpclient import AsyncHTTPClient, HTTPClientError

GATEWAYS = os.environ["GATEWAYS"].split(",")
CA_FILE = os.environ["CA_FILE"]
# The file may end in a newline, which is not a part of the secret.
SECRET = Path(os.environ["SECRET_FILE"]).read_text().strip()

CONNECTION = {
    "tls_v1": True,
    # With its own ssl_version, pynsq does not check the host name in the certificate.
    "tls_options": {"ca_certs": CA_FILE, "ssl_version": ssl.PROTOCOL_TLS_CLIENT},
    "auth_secret": SECRET,
}

log = logging.getLogger("grapevine")

Handler = Callable[[bytes], Awaitable[None]]


class Hopeless(Exception):
    """A handler raises this for a job that would fail in the same way at every attempt."""


class Publisher:
    """Stays with one gateway until that fails. Create it in a running event loop, whose tasks may share it."""

    def __init__(self) -> None:
        # One Writer with all addresses would choose at random, and so keep using a gateway that hangs.
        self.writers = deque(nsq.Writer(f"{host}:4155", reconnect_interval=2, **CONNECTION) for host in GATEWAYS)

    async def publish(self, topic: str, body: bytes) -> None:
        """Returns when the cluster has stored the job. It tries for a minute."""
        deadline = time.monotonic() + 60
        while True:
            writer = self.writers[0]
            try:
                return await asyncio.wait_for(_publish_once(writer, topic, body), timeout=5)
            except (nsq.Error, TimeoutError) as error:
                # No gateway accepts an invalid topic, or a message that is too large.
                if "E_BAD_" in str(error) or time.monotonic() > deadline:
                    raise
                log.warning("%s: %r", writer.name, error)
            if self.writers[0] is writer:
                self.writers.rotate(-1)
            await asyncio.sleep(0.5)


async def _publish_once(writer: nsq.Writer, topic: str, body: bytes) -> None:
    # A Writer connects in the background, and has no event for it.
    while not writer.conns:
        await asyncio.sleep(0.05)
    # The future that `pub` returns says only that the job was sent. The answer goes to the callback.
    answers: asyncio.Queue[bytes | Exception] = asyncio.Queue()
    writer.pub(topic, body, lambda _connection, answer: answers.put_nowait(answer))
    answer = await answers.get()
    if isinstance(answer, Exception):
        raise answer


class Worker:
    """Calls `handler` with the body of each job, for up to `concurrency` jobs at a time.

    The job is finished if the handler returns, rejected if it raises `Hopeless`, and retried after other exceptions.
    `concurrency` should be at least the number of gateways, because pynsq divides it among them.
    """

    def __init__(self, topic: str, channel: str, handler: Handler, concurrency: int) -> None:
        self.topic = topic
        self.channel = channel
        self.handler = handler
        self.concurrency = concurrency
        self.running: set[asyncio.Task[None]] = set()

    async def run(self) -> None:
        """Works until SIGTERM or SIGINT. It replaces the handlers of these signals."""
        stopping = asyncio.Event()
        for number in signal.SIGTERM, signal.SIGINT:
            asyncio.get_running_loop().add_signal_handler(number, stopping.set)
        await self.run_until(stopping)

    async def run_until(self, stopping: asyncio.Event) -> None:
        """Works until the event is set, and then gives the running jobs 30 s. Several workers may share the event."""
        # By default, tornado sends only ten requests at a time, so those of long jobs would hold up pynsq's lookups.
        AsyncHTTPClient.configure(None, max_clients=self.concurrency + 100)
        reader = nsq.Reader(
            self.topic,
            self.channel,
            message_handler=self._start,
            lookupd_http_addresses=[f"http://{host}:4156" for host in GATEWAYS],
            # By default, a worker that has lost its gateway waits for up to a minute.
            lookupd_poll_interval=5,
            max_in_flight=self.concurrency,
            # By default, pynsq discards a job after five attempts.
            max_tries=0,
            msg_timeout=20,
            **CONNECTION,
        )
        await stopping.wait()
        await self._stop(reader)

    async def _stop(self, reader: nsq.Reader) -> None:
        reader.set_max_in_flight(0)
        # CLS tells the cluster that this is no crash. pynsq has no method for it.
        for connection in reader.conns.values():
            with suppress(OSError):
                connection.send(b"CLS\n")
        log.info("stopping")
        # Jobs may still be on their way.
        await asyncio.sleep(0.5)
        if self.running:
            await asyncio.wait(self.running, timeout=30)
        reader.close()

    def _start(self, message: nsq.Message) -> None:
        message.enable_async()
        task = asyncio.create_task(self._handle(message))
        self.running.add(task)
        task.add_done_callback(self.running.discard)

    async def _handle(self, message: nsq.Message) -> None:
        touching = asyncio.create_task(_keep_touching(message))
        try:
            await self._work(message)
        except Exception as error:
            log.warning("%s failed in attempt %d: %s", message.id.decode(), message.attempts, error)
            # The channel's policy chooses the delay. pynsq's backoff would pause all other jobs.
            message.requeue(delay=0, backoff=False)
        else:
            message.finish()
        finally:
            touching.cancel()

    async def _work(self, message: nsq.Message) -> None:
        try:
            await self.handler(message.body)
            log.info("%s is done", message.id.decode())
        except Hopeless as error:
            await self._reject(message, str(error))
            log.info("%s is rejected: %s", message.id.decode(), error)

    async def _reject(self, message: nsq.Message, reason: str) -> None:
        fields = {"topic": self.topic, "channel": self.channel, "id": message.id, "timestamp": message.timestamp}
        # A reason may have 1,024 bytes, and a character has up to four.
        query = urlencode({**fields, "reason": reason[:256]})
        headers = {"Authorization": f"Bearer {SECRET}"}
        for host in GATEWAYS:
            url = f"https://{host}:4156/message/reject?{query}"
            try:
                await AsyncHTTPClient().fetch(url, method="POST", body="", headers=headers, ca_certs=CA_FILE)
                return
            except (OSError, HTTPClientError) as error:
                log.warning("%s: %s", host, error)
        raise ConnectionError("no gateway has accepted the rejection")


async def _keep_touching(message: nsq.Message) -> None:
    while True:
        await asyncio.sleep(5)
        message.touch()
