"""Real clients that behave as those of `grapevine simulate what-if`, and what they observe.

They share one thread, because a power cut leaves more than a thousand publishes waiting at once.
"""

import asyncio
import itertools
import random
import threading
import time
from collections import deque
from collections.abc import Coroutine, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any

from homes import TOPIC
from nodes import TCP
from wire import ERROR, MESSAGE, RESPONSE, sized

CHANNEL = "billing"
PUBLISHES_PER_SECOND = 50
BODY_BYTES = 100

# All in seconds.
RETRY_DELAY = 0.1
CONSUMER_RECONNECT_DELAY = 1.0
CONSUMER_LAG = 1.0


@dataclass
class Message:
    first_attempt: float
    acknowledged: float | None = None
    deliveries: list[float] = field(default_factory=list)
    # FIN has no answer if it succeeds, so this counts those that were sent and not refused.
    fins: int = 0


class Stream:
    """A client's TCP connection. It answers heartbeats by itself."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer
        writer.write(b"  V2")

    async def frame(self) -> tuple[int, bytes]:
        while True:
            size = int.from_bytes(await self.reader.readexactly(4))
            data = await self.reader.readexactly(size)
            kind, content = int.from_bytes(data[:4]), data[4:]
            if (kind, content) != (RESPONSE, b"_heartbeat_"):
                return kind, content
            self.writer.write(b"NOP\n")


class Producer:
    """Pipelines publishes on one connection to one node."""

    def __init__(self, host: str) -> None:
        self.host = host
        self.stream: Stream | None = None
        self.answers: deque[asyncio.Future[bool]] = deque()

    async def run(self) -> None:
        while True:
            with suppress(OSError, EOFError):
                await self.read_answers(Stream(*await asyncio.open_connection(self.host, TCP)))
            await asyncio.sleep(RETRY_DELAY)

    async def read_answers(self, stream: Stream) -> None:
        self.stream = stream
        try:
            while (await stream.frame())[0] == RESPONSE:
                self.answers.popleft().set_result(True)
        finally:
            # A node closes the connection after an error, so all that wait behind it fail too.
            self.stream = None
            stream.writer.close()
            for answer in self.answers:
                if not answer.cancelled():
                    answer.set_result(False)
            self.answers.clear()

    async def publish(self, body: bytes) -> bool:
        if self.stream is None:
            return False
        answer: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self.answers.append(answer)
        self.stream.writer.write(f"PUB {TOPIC}\n".encode() + sized(body))
        return await answer


class Consumer:
    """Holds one message of one node at a time, and finishes it when it is `CONSUMER_LAG` old."""

    def __init__(self, host: str, messages: Sequence[Message]) -> None:
        self.host = host
        self.messages = messages

    async def run(self) -> None:
        while True:
            with suppress(OSError, EOFError):
                await self.consume(Stream(*await asyncio.open_connection(self.host, TCP)))
            await asyncio.sleep(CONSUMER_RECONNECT_DELAY)

    async def consume(self, stream: Stream) -> None:
        finished: dict[bytes, Message] = {}

        def finish(message_id: bytes, message: Message) -> None:
            if not stream.writer.is_closing():
                stream.writer.write(b"FIN %b\n" % message_id)
                finished[message_id] = message
                message.fins += 1

        try:
            stream.writer.write(f"SUB {TOPIC} {CHANNEL}\nRDY 1\n".encode())
            while True:
                kind, content = await stream.frame()
                if kind == MESSAGE:
                    message = self.messages[int(content[26:])]
                    message.deliveries.append(time.monotonic())
                    age = time.time() - int.from_bytes(content[:8]) / 1e9
                    asyncio.get_running_loop().call_later(CONSUMER_LAG - age, finish, content[10:26], message)
                elif kind == ERROR and content.startswith(b"E_FIN_FAILED"):
                    finished[content.split()[2]].fins -= 1
        finally:
            stream.writer.close()


class Load:
    def __init__(self, hosts: Sequence[str]) -> None:
        self.messages: list[Message] = []
        self.producers = [Producer(host) for host in hosts]
        self.consumers = [Consumer(host, self.messages) for host in hosts]
        self.stop_publishing = threading.Event()
        self.stop = threading.Event()

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            tasks: set[asyncio.Task[None]] = set()

            def spawn(work: Coroutine[Any, Any, None]) -> None:
                task = group.create_task(work)
                tasks.add(task)
                task.add_done_callback(tasks.discard)

            for producer in self.producers:
                spawn(producer.run())
            for consumer in self.consumers:
                spawn(consumer.run())
            while not all(producer.stream for producer in self.producers) and not self.stop.is_set():
                await asyncio.sleep(0.01)
            due = time.monotonic()
            while not self.stop.is_set():
                if not self.stop_publishing.is_set():
                    self.messages.append(Message(time.monotonic()))
                    spawn(self.publish(len(self.messages) - 1))
                # Without jitter, the background fsyncs of all nodes would stay in step.
                due += random.uniform(0.5, 1.5) / PUBLISHES_PER_SECOND
                await asyncio.sleep(due - time.monotonic())
            for task in tasks:
                task.cancel()

    async def publish(self, number: int) -> None:
        body = b"%0*d" % (BODY_BYTES, number)
        for turn in itertools.count(number):
            if await self.producers[turn % len(self.producers)].publish(body):
                self.messages[number].acknowledged = time.monotonic()
                return
            await asyncio.sleep(RETRY_DELAY)


@contextmanager
def steady_load(hosts: Sequence[str]) -> Iterator[Load]:
    load = Load(hosts)
    with ThreadPoolExecutor(1) as pool:
        clients = pool.submit(asyncio.run, load.run())
        try:
            yield load
        finally:
            load.stop.set()
            clients.result()
