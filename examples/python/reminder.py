"""Publishes a delayed job, and runs it."""

import asyncio

from grapevine import Job, Publisher, Worker


async def remind(body: bytes, job: Job) -> None:
    print(body.decode(), "in attempt", job.attempt, flush=True)


async def main() -> None:
    publisher = Publisher()
    await publisher.publish("reminders", b"call Ann", delay=2, key="ann", id="call-17")
    publisher.close()
    await Worker("reminders", "send", remind, concurrency=12).run()


asyncio.run(main())
