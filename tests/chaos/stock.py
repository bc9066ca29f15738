"""Runs HAProxy, and the clients in clients/, which use go-nsq and pynsq.

Each client consumes one channel, and publishes `--per-key` messages for each of its `--keys`, within `--seconds` if it
can. It publishes each message twice, on different connections, and repeats a publish that fails. It prints these lines,
with Unix times:

    failed KEY NUMBER BEGAN ENDED        a publish has got an error, or no answer
    published KEY NUMBER                 both publishes are acknowledged
    handled KEY NUMBER BEGAN ENDED ID    the consumer has worked on a message, and finishes it next
"""

import os
import re
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from harness.cluster import GATEWAY_HTTP, GATEWAY_TCP
from harness.failures import Exited

HERE = Path(__file__).resolve().parent


@dataclass(frozen=True, order=True)
class Message:
    key: int
    number: int


@dataclass(frozen=True)
class Span:
    began: float
    ended: float

    def overlaps(self, other: "Span") -> bool:
        return self.began < other.ended and other.began < self.ended


@dataclass(frozen=True)
class Handling:
    message: Message
    span: Span
    # The id that the node gave it. A repeat that is stored has another.
    id: str


class Client:
    """A running client, and what it has printed so far."""

    def __init__(self, process: subprocess.Popen[bytes], output: Path) -> None:
        self.process = process
        self.output = output
        self.offset = 0
        self.published: set[Message] = set()
        self.failed: list[tuple[Message, Span]] = []
        self.handled: list[Handling] = []

    def read(self) -> None:
        if self.process.poll() is not None:
            raise Exited(f"the client {self.output.stem} ended with {self.process.returncode}")
        with self.output.open("rb") as file:
            file.seek(self.offset)
            text = file.read()
        whole = text[: text.rfind(b"\n") + 1]
        self.offset += len(whole)
        for line in whole.decode().splitlines():
            fact, key, number, *rest = line.split()
            message = Message(int(key), int(number))
            if fact == "published":
                self.published.add(message)
            elif fact == "failed":
                self.failed.append((message, Span(float(rest[0]), float(rest[1]))))
            else:
                self.handled.append(Handling(message, Span(float(rest[0]), float(rest[1])), rest[2]))


@contextmanager
def running(command: Sequence[str | Path], output: Path) -> Iterator[subprocess.Popen[bytes]]:
    with output.open("wb") as out, output.with_suffix(".log").open("wb") as log:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=out, stderr=log)
    try:
        yield process
    finally:
        process.kill()
        process.wait()


def client_commands(folder: Path, python: str) -> dict[str, list[str | Path]]:
    """The command of each client, by the name of its library. `python` must have pynsq."""
    built = folder.resolve() / "go-client"
    build = ["go", "build", "-buildvcs=false", "-o", str(built), "."]
    subprocess.run(build, cwd=HERE / "clients", env={**os.environ, "CGO_ENABLED": "0"}, check=True)
    return {"go-nsq": [built], "pynsq": [python, "-u", HERE / "clients/pynsq_client.py"]}


def haproxy_command(folder: Path, host: str, nodes: Sequence[str]) -> list[str | Path]:
    """HAProxy with deploy/haproxy.cfg, in which only the addresses are replaced."""
    text = (HERE / "../../deploy/haproxy.cfg").read_text()
    for usual, port in [(4155, GATEWAY_TCP), (4156, GATEWAY_HTTP)]:
        servers = "".join(f"    server node{number} {node}:{port}\n" for number, node in enumerate(nodes, start=1))
        text, lists = re.subn(rf"(    server \S+ \S+:{usual}\n)+", servers, text)
        text, binds = re.subn(rf"bind :{usual}\n", f"bind {host}:{port}\n", text)
        assert (lists, binds) == (1, 1), "deploy/haproxy.cfg has another form"
    text = text.replace("check port 4156", f"check port {GATEWAY_HTTP}")
    (folder / "haproxy.cfg").write_text(text)
    return ["/usr/sbin/haproxy", "-db", "-f", folder / "haproxy.cfg"]
