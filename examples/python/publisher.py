"""Publishes each line of its input as a job, with pynsq."""

import asyncio
import logging
import sys
import time
from collections import deque

import nsq  # type: ignore[import-untyped]
from settings import CONNECTION, GATEWAYS, TOPIC


class Publisher:
    """Stays with one gateway until that fails."""

    def __init__(self) -> None:
        # One Writer with all addresses would choose at random, and so keep using a gateway that hangs.
        self.writers = deque(nsq.Writer(f"{host}:4155", reconnect_interval=2, **CONNECTION) for host in GATEWAYS)

    async def publish(self, body: bytes) -> None:
        deadline = time.monotonic() + 60
        while True:
            writer = self.writers[0]
            try:
                return await asyncio.wait_for(publish_once(writer, body), timeout=5)
            except (nsq.Error, TimeoutError) as error:
                # No gateway accepts an invalid topic, or a message that is too large.
                if "E_BAD_" in str(error) or time.monotonic() > deadline:
                    raise
                logging.warning("%s: %r", writer.name, error)
            if self.writers[0] is writer:
                self.writers.rotate(-1)
            await asyncio.sleep(0.5)


async def publish_once(writer: nsq.Writer, body: bytes) -> None:
    # A Writer connects in the background, and has no event for it.
    while not writer.conns:
        await asyncio.sleep(0.05)
    # The future that `pub` returns says only that the job was sent. The answer goes to the callback.
    answers: asyncio.Queue[bytes | Exception] = asyncio.Queue()
    writer.pub(TOPIC, body, lambda _connection, answer: answers.put_nowait(answer))
    answer = await answers.get()
    if isinstance(answer, Exception):
        raise answer


async def main() -> None:
    publisher = Publisher()
    while line := await asyncio.to_thread(sys.stdin.readline):
        if job := line.strip():
            await publisher.publish(job.encode())
            print("published", job, flush=True)


if __name__ == "__main__":
    asyncio.run(main())
