"""One nsqd with its data, its log and its HTTP API."""

import json
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from harness import wire
from harness.process import Process
from harness.waiting import wait_for
from harness.wire import Access, Address


class Node(Process):
    """An nsqd of Grapevine or of NSQ. Creating it does not start it."""

    def __init__(
        self,
        name: str,
        folder: Path,
        program: Sequence[str | Path],
        host: str,
        ports: Mapping[str, int],
        flags: Sequence[str] = (),
        access: Access = wire.usual,
        timeout: float = wire.TIMEOUT,
    ) -> None:
        """`program` has the words before the flags. `ports` are named as their flags: `tcp` for `-tcp-address`.

        The data and the log are in `folder`. Requests show `access`, and wait `timeout` seconds for an answer.
        """
        self.host = host
        self.ports = dict(ports)
        self.access = access
        self.timeout = timeout
        self.data = folder / name
        # Counts the disks that it lost. With a new one it is another writer.
        self.disk = 0
        addresses = [f"-{kind}-address={host}:{port}" for kind, port in ports.items()]
        command = [*program, *addresses, f"-broadcast-address={host}", f"-data-path={self.data}", *flags]
        super().__init__(name, command, folder / f"{name}.log")
        self.data.mkdir()

    def address(self, kind: str) -> Address:
        return self.host, self.ports[kind]

    @property
    def tcp(self) -> str:
        return f"{self.host}:{self.ports['tcp']}"

    @property
    def http(self) -> str:
        return f"{self.host}:{self.ports['http']}"

    @property
    def gossip(self) -> str:
        return f"{self.host}:{self.ports['gossip']}"

    def set_flag(self, name: str, *values: str) -> None:
        """Takes effect at the next start."""
        others = [word for word in self.command if not word.startswith(f"{name}=")]
        self.command = [*others, *(f"{name}={value}" for value in values)]

    def start(self) -> None:
        """Starts it, and waits until it answers."""
        self.launch()
        self.tell("GET", "/stats")

    def wipe(self) -> None:
        """Gives it an empty disk."""
        shutil.rmtree(self.data)
        self.data.mkdir()
        self.disk += 1

    def panics(self) -> list[str]:
        """A task can panic while the process goes on."""
        lines = self.log.read_text(errors="replace").splitlines()
        return [f"panic: {self.name}: {line}" for line in lines if "panicked" in line]

    def ask(self, method: str, path: str, body: bytes | None = None, /, **query: object) -> bytes:
        """Makes one request, and raises `Refused` unless its status is 200. With `query`, `path` must have none."""
        self.check_running()
        address = self.address("https" if self.access.tls else "http")
        target = f"{path}?{urlencode(query)}" if query else path
        return wire.request(address, method, target, body, self.access, self.timeout)

    def get(self, path: str, /, **query: object) -> Any:
        """The JSON document at `path`."""
        return json.loads(self.ask("GET", path, **query))

    def tell(self, method: str, path: str, body: bytes | None = None) -> None:
        """Repeats a request until it succeeds."""

        def obstacle() -> None:
            self.ask(method, path, body)

        wait_for(f"{self.name} accepts {method} {path}", obstacle)

    def create(self, topic: str, *channels: str) -> None:
        self.ask("POST", "/topic/create", topic=topic)
        for channel in channels:
            self.ask("POST", "/channel/create", topic=topic, channel=channel)

    def publish(self, topic: str, *messages: str) -> None:
        """Publishes the messages in one request. They must not contain a line feed."""
        self.ask("POST", "/mpub", "\n".join(messages).encode(), topic=topic)

    def producers(self) -> Any:
        """The nodes that it lists."""
        return self.get("/nodes")["producers"]

    def topics(self) -> dict[str, Any]:
        """Its topics by name, each with its channels by name, as `/stats` has them."""
        topics = self.get("/stats", format="json")["topics"]
        for topic in topics:
            topic["channels"] = {channel["channel_name"]: channel for channel in topic["channels"]}
        return {topic["topic_name"]: topic for topic in topics}

    def channel(self, topic: str, name: str) -> Any:
        return self.topics()[topic]["channels"][name]

    def policies(self) -> str:
        text: str = self.get("/config/policy", format="json")["text"]
        return text
