"""Calls the Python package as the test says. README.md has the commands and the events."""

import asyncio
import json
import logging
import sys
from typing import Any

from grapevine import Cluster, Hopeless, Job, Publisher, Refused, RetryAfter, Unavailable, Worker


def report(event: str, name: str, **fields: object) -> None:
    print(json.dumps({"event": event, "name": name, **fields}), flush=True)


class Driver:
    def __init__(self, settings: dict[str, Any]) -> None:
        self.cluster = Cluster(**settings) if settings else None
        self.publisher = Publisher(self.cluster)
        self.outcomes: dict[str, asyncio.Future[str]] = {}

    async def handle_body(self, body: bytes) -> None:
        report("started", body.decode())

    async def handle_job(self, body: bytes, job: Job) -> None:
        name = body.decode()
        self.outcomes[name] = ended = asyncio.get_running_loop().create_future()
        report("started", name, id=job.id, attempt=job.attempt)

        async def watch() -> None:
            await job.aborted.wait()
            report("aborted", name)

        watching = asyncio.create_task(watch())
        outcome = await ended
        watching.cancel()
        if outcome == "hopeless":
            raise Hopeless("no such user")
        if outcome == "later":
            raise RetryAfter(600)
        if outcome == "failed":
            raise RuntimeError("it has failed")

    async def call(self, command: dict[str, Any]) -> object:
        topic = command["topic"]
        match command["call"]:
            case "publish":
                options: dict[str, Any] = {name: command[name] for name in ("delay", "key", "id") if name in command}
                await self.publisher.publish(topic, command["body"].encode(), **options)
            case "find":
                status = await self.publisher.find(topic, "work", command["id"])
                due = status.due.timestamp() if status.due else 0
                return {"state": status.state, "attempts": status.attempts, "due": due}
            case "cancel":
                return await self.publisher.cancel(topic, "work", command["id"])
            case "work_on_bodies":
                await Worker(topic, "work", self.handle_body, concurrency=1).run()
            case "work":
                options = {name: command[name] for name in ("concurrency", "shutdown_time")}
                await Worker(topic, "work", self.handle_job, cluster=self.cluster, **options).run()
        return "ok"

    async def answer(self, command: dict[str, Any]) -> None:
        try:
            report("returned", command["name"], value=await self.call(command))
        except (Refused, Unavailable) as error:
            report("returned", command["name"], value=type(error).__name__.lower(), error=str(error))


async def main() -> None:
    driver = Driver(json.loads(sys.argv[1]))
    calls = []
    while line := await asyncio.to_thread(sys.stdin.readline):
        command = json.loads(line)
        if command["call"] == "end":
            driver.outcomes[command["name"]].set_result(command["outcome"])
        else:
            calls.append(asyncio.create_task(driver.answer(command)))
    await asyncio.gather(*calls)
    driver.publisher.close()


if __name__ == "__main__":
    logging.basicConfig(format="%(message)s", level=logging.INFO)
    asyncio.run(main())
