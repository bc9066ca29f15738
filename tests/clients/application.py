"""A running driver, which stands for an application that uses one of the packages."""

import json
import os
import subprocess
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from harness.failures import Exited, Failure
from harness.waiting import PATIENCE, wait_for

# `blocking` is Python with its `BlockingPublisher`.
LANGUAGES = ["go", "python", "node", "blocking"]
DRIVERS = Path(__file__).resolve().parent / "drivers"


def expect(found: object, wanted: object, what: str) -> None:
    if found != wanted:
        raise Failure(f"{what}: {found!r} instead of {wanted!r}")


class Application:
    def __init__(
        self,
        language: str,
        installed: Path,
        stem: Path,
        topic: str,
        settings: Mapping[str, object],
        variables: Mapping[str, str],
    ) -> None:
        commands: dict[str, list[str | Path]] = {
            "go": [installed / "go/driver"],
            "python": [installed / "python/bin/python", "-B", DRIVERS / "driver.py"],
            "node": ["node", DRIVERS / "driver.js"],
            "blocking": [installed / "python/bin/python", "-B", DRIVERS / "driver.py", "--blocking"],
        }
        self.topic = topic
        self.output = stem.with_suffix(".events")
        self.errors = stem.with_suffix(".log")
        self.call_count = 0
        self.worker = ""
        env = {"PATH": os.environ["PATH"], "NODE_PATH": f"{installed}/node/node_modules", **variables}
        with self.output.open("w") as output, self.errors.open("w") as errors:
            command = [*commands[language], json.dumps(settings)]
            self.process = subprocess.Popen(command, env=env, stdin=subprocess.PIPE, stdout=output, stderr=errors)
        assert self.process.stdin is not None
        self.input = self.process.stdin

    def log(self) -> list[str]:
        return self.errors.read_text().splitlines()

    def events(self, kind: str) -> list[Any]:
        complete_lines = self.output.read_text().split("\n")[:-1]
        return [event for event in map(json.loads, complete_lines) if event["event"] == kind]

    def names(self, kind: str) -> list[str]:
        return [event["name"] for event in self.events(kind)]

    def wait_until(self, what: str, holds: Callable[[], object]) -> None:
        def obstacle() -> str | None:
            if self.process.poll() is not None:
                raise Exited(f"the driver ended with {self.process.returncode}: {self.log()[-10:]}")
            return None if holds() else f"the log ends with {self.log()[-3:]}"

        wait_for(what, obstacle)

    def wait_for_starts(self, count: int) -> list[str]:
        self.wait_until(f"{count} jobs have started", lambda: len(self.names("started")) >= count)
        return self.names("started")

    def send(self, **command: object) -> None:
        self.input.write(json.dumps(command).encode() + b"\n")
        self.input.flush()

    def begin(self, call: str, **arguments: object) -> str:
        """Returns the name under which its result comes."""
        self.call_count += 1
        name = f"{call} {self.call_count}"
        self.send(**{"call": call, "name": name, "topic": self.topic, **arguments})
        return name

    def result(self, name: str) -> Any:
        self.wait_until(f"{name} has returned", lambda: name in self.names("returned"))
        return next(event["value"] for event in self.events("returned") if event["name"] == name)

    def call(self, call: str, **arguments: object) -> Any:
        return self.result(self.begin(call, **arguments))

    def publish(self, body: str, **options: object) -> None:
        expect(self.call("publish", body=body, **options), "ok", f"the publish of {body}")

    def work(self, concurrency: int, shutdown_time: float = 600) -> None:
        """Each job then runs until `end`."""
        self.worker = self.begin("work", concurrency=concurrency, shutdown_time=shutdown_time)

    def end(self, job: str, outcome: str = "done") -> None:
        self.send(call="end", name=job, outcome=outcome)

    def begin_stop(self) -> None:
        self.process.terminate()
        self.wait_until("it is stopping", lambda: "stopping" in self.log())

    def exit(self) -> None:
        """It must end by itself when its input does."""
        self.input.close()
        expect(self.process.wait(PATIENCE), 0, "the exit code")
