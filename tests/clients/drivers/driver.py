"""Calls the Python package as the test says. README.md has the commands and the events."""

import asyncio
import json
import logging
import sys
import time
from typing import Any

from grapevine import (
    BlockingPublisher,
    Cluster,
    Hopeless,
    Job,
    Publisher,
    QueueFull,
    Refused,
    RetryAfter,
    Unavailable,
    Worker,
)


def report(event: str, name: str, **fields: object) -> None:
    # A single write, because handlers in threads report too.
    print(json.dumps({"event": event, "name": name, **fields}) + "\n", end="", flush=True)


class InThreads:
    """Lets the driver call a `BlockingPublisher` as it calls a `Publisher`."""

    def __init__(self, publisher: BlockingPublisher) -> None:
        self.publisher = publisher
        self.close = publisher.close

    def __getattr__(self, name: str) -> Any:
        return lambda *arguments, **options: asyncio.to_thread(getattr(self.publisher, name), *arguments, **options)


class Driver:
    def __init__(self, settings: dict[str, Any]) -> None:
        self.cluster = Cluster(**settings) if settings else None
        is_blocking = "--blocking" in sys.argv
        self.publisher = InThreads(BlockingPublisher(self.cluster)) if is_blocking else Publisher(self.cluster)
        self.outcomes: dict[str, asyncio.Future[str]] = {}

    def handle_body(self, body: bytes) -> None:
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
        if outcome == "mistake":

            async def mistake() -> None:
                print(name[len(name)])

            # This cancels the handler's own task for a moment.
            async with asyncio.TaskGroup() as group:
                group.create_task(mistake())

    async def call(self, command: dict[str, Any]) -> object:
        topic = command["topic"]
        match command["call"]:
            case "publish":
                options: dict[str, Any] = {name: command[name] for name in ("delay", "key", "id") if name in command}
                bodies = [command["body"].encode()] * command.get("count", 1)
                await asyncio.gather(*(self.publisher.publish(topic, body, **options) for body in bodies))
            case "find":
                status = await self.publisher.find(topic, "work", command["id"])
                due = status.due.timestamp() if status.due else 0
                return {"state": status.state, "attempts": status.attempts, "due": due}
            case "cancel":
                return await self.publisher.cancel(topic, "work", command["id"])
            case "work_on_bodies":
                await Worker(topic, "work", self.handle_body, concurrency=1).run()
            case "work_blocking":

                async def block(body: bytes) -> None:
                    report("started", body.decode())
                    time.sleep(command["delay"])

                await Worker(topic, "work", block, command["concurrency"], cluster=self.cluster).run()
            case "work":
                options = {name: command[name] for name in ("concurrency", "shutdown_time")}
                await Worker(topic, "work", self.handle_job, cluster=self.cluster, **options).run()
        return "ok"

    async def answer(self, command: dict[str, Any]) -> None:
        try:
            report("returned", command["name"], value=await self.call(command))
        except QueueFull:
            report("returned", command["name"], value="queue_full")
        except (Refused, Unavailable) as error:
            report("returned", command["name"], value=type(error).__name__.lower(), error=str(error))


async def main() -> None:
    driver = Driver(json.loads(sys.argv[-1]))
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
