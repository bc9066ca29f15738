"""Publishes each line of its input as a job."""

import asyncio
import os
import sys

from grapevine import Publisher

TOPIC = os.environ.get("TOPIC", "emails")


async def main() -> None:
    publisher = Publisher()
    while line := await asyncio.to_thread(sys.stdin.readline):
        if job := line.strip():
            await publisher.publish(TOPIC, job.encode())
            print("published", job, flush=True)
    publisher.close()


if __name__ == "__main__":
    asyncio.run(main())
