"""Real clients that behave as those of `grapevine simulate what-if`, and what they observe.

They share one thread, because a power cut leaves more than a thousand publishes waiting at once.
"""

import asyncio
import itertools
import random
import threading
import time
from collections.abc import AsyncIterator, Coroutine, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, closing, contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any

from harness.cluster import GATEWAY_TCP, TCP
from harness.homes import TOPIC
from harness.wire import ERROR, MESSAGE, RESPONSE, sized

CHANNEL = "billing"
PUBLISHES_PER_SECOND = 50
BODY_BYTES = 100
# With one key, an ordered topic delivers one message per round trip, and falls behind on a busy machine.
KEYS = 100
# For the publishes to one node. It stays below the usual limit of 1,024 open files.
CONNECTIONS_MAX = 100

# All in seconds.
RETRY_DELAY = 0.1
CONSUMER_RECONNECT_DELAY = 1.0
CONSUMER_LAG = 1.0

# The jobs of a consumer at a gateway run side by side.
GATEWAY_RDY = 200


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


@asynccontextmanager
async def connect(host: str, port: int = TCP) -> AsyncIterator[Stream]:
    stream = Stream(*await asyncio.open_connection(host, port))
    with closing(stream.writer):
        yield stream


class Producer:
    """Sends each publish to one node on a connection of its own.

    A node answers the commands of a connection one by one. A publish behind another would wait for both, which says
    more about the client than about the outage.
    """

    def __init__(self, host: str) -> None:
        self.host = host
        self.is_up = False
        self.connections = asyncio.Semaphore(CONNECTIONS_MAX)

    async def run(self) -> None:
        """Watches the node, so that publishes need not each find out that it is down."""
        while True:
            with suppress(OSError, EOFError):
                async with connect(self.host) as stream:
                    self.is_up = True
                    await stream.frame()
            self.is_up = False
            await asyncio.sleep(RETRY_DELAY)

    async def publish(self, number: int) -> bool:
        if not self.is_up:
            return False
        try:
            async with self.connections, connect(self.host) as stream:
                command = f"PUB {TOPIC} key={number % KEYS}\n"
                stream.writer.write(command.encode() + sized(b"%0*d" % (BODY_BYTES, number)))
                return await stream.frame() == (RESPONSE, b"OK")
        except (OSError, EOFError):
            return False


class Consumer:
    """Holds one message of one node at a time, and finishes it when it is `CONSUMER_LAG` old."""

    ready = 1

    def __init__(self, host: str, messages: Sequence[Message]) -> None:
        self.host = host
        self.messages = messages

    async def run(self) -> None:
        while True:
            with suppress(OSError, EOFError):
                async with connect(self.host) as stream:
                    await self.consume(stream)
            await asyncio.sleep(CONSUMER_RECONNECT_DELAY)

    def work_time(self, age: float) -> float:
        return CONSUMER_LAG - age

    async def consume(self, stream: Stream) -> None:
        finished: dict[bytes, Message] = {}

        def finish(message_id: bytes, message: Message) -> None:
            if not stream.writer.is_closing():
                stream.writer.write(b"FIN %b\n" % message_id)
                finished[message_id] = message
                message.fins += 1

        stream.writer.write(f"SUB {TOPIC} {CHANNEL}\nRDY {self.ready}\n".encode())
        while True:
            kind, content = await stream.frame()
            if kind == MESSAGE:
                message = self.messages[int(content[26:])]
                message.deliveries.append(time.monotonic())
                age = time.time() - int.from_bytes(content[:8]) / 1e9
                asyncio.get_running_loop().call_later(self.work_time(age), finish, content[10:26], message)
            elif kind == ERROR and content.startswith(b"E_FIN_FAILED"):
                finished[content.split()[2]].fins -= 1


class GatewayConsumer(Consumer):
    """Takes `CONSUMER_LAG` for each job. It stays at one gateway, and goes to the next one if that fails."""

    ready = GATEWAY_RDY

    def __init__(self, host: str, hosts: Sequence[str], messages: Sequence[Message]) -> None:
        super().__init__(host, messages)
        self.hosts = hosts

    async def run(self) -> None:
        for turn in itertools.count(self.hosts.index(self.host)):
            with suppress(OSError, EOFError):
                async with connect(self.hosts[turn % len(self.hosts)], GATEWAY_TCP) as stream:
                    await self.consume(stream)
            await asyncio.sleep(RETRY_DELAY)

    def work_time(self, age: float) -> float:
        return CONSUMER_LAG


class Load:
    def __init__(self, hosts: Sequence[str], gateway: bool) -> None:
        self.messages: list[Message] = []
        self.producers = [Producer(host) for host in hosts]
        self.consumers = [
            GatewayConsumer(host, hosts, self.messages) if gateway else Consumer(host, self.messages) for host in hosts
        ]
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
            while not all(producer.is_up for producer in self.producers) and not self.stop.is_set():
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
        for turn in itertools.count(number):
            if await self.producers[turn % len(self.producers)].publish(number):
                self.messages[number].acknowledged = time.monotonic()
                return
            await asyncio.sleep(RETRY_DELAY)


@contextmanager
def steady_load(hosts: Sequence[str], gateway: bool) -> Iterator[Load]:
    load = Load(hosts, gateway)
    with ThreadPoolExecutor(1) as pool:
        clients = pool.submit(asyncio.run, load.run())
        try:
            yield load
        finally:
            load.stop.set()
            clients.result()
