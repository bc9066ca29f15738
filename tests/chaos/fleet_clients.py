"""The applications and the consumers of `fleet`. Both write to one ledger."""

import os
import random
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import stock
from fleet_machines import FLEET_NAME, PORTS, Machines
from harness.failures import Exited
from harness.ledger import Ledger, Queue
from harness.node import Node
from harness.waiting import PATIENCE

TOPIC = "events"
# This channel is consumed all the time.
LIVE = (TOPIC, "live")
# This one has no consumer while machines stop, so its messages wait and must move.
LATE = (TOPIC, "late")

PADDING = 200
# The seconds between two publishes of a thread.
PACE = 0.05


def publish(ledger: Ledger, node: Node, count: int) -> None:
    """Publishes as the application on the node's machine does. Raises `OSError` without an acknowledgement."""
    batch = [ledger.new_message(TOPIC, PADDING, node.name) for _ in range(count)]
    with ledger.sending(batch, node.name) as bodies:
        node.ask("POST", "/mpub", b"\n".join(bodies), topic=TOPIC)


def publish_everywhere(ledger: Ledger, machines: Machines, draw: random.Random, stop: threading.Event) -> None:
    """Publishes at random machines. An application does not know that its machine is about to end."""
    while not stop.wait(PACE):
        node = draw.choice([node for node in machines.ever_ready if node.is_started])
        # The main thread notices a node that has ended without being told to.
        with suppress(OSError, Exited):
            publish(ledger, node, 1)


def build_consumer(folder: Path) -> Path:
    program = folder / "printer"
    build = ["go", "build", "-buildvcs=false", "-o", str(program), "./printer"]
    subprocess.run(build, cwd=stock.HERE / "clients", env={**os.environ, "CGO_ENABLED": "0"}, check=True)
    return program


class Consumer:
    """A running consumer with go-nsq."""

    def __init__(self, ledger: Ledger, queue: Queue, process: subprocess.Popen[bytes], output: Path) -> None:
        self.ledger = ledger
        self.queue = queue
        self.process = process
        self.output = output
        self.offset = 0

    def read(self) -> None:
        """Enters what it has printed since the last call into the ledger."""
        if self.process.poll():
            raise Exited(f"the consumer {self.output.stem} ended with {self.process.returncode}")
        with self.output.open("rb") as file:
            file.seek(self.offset)
            text = file.read()
        whole = text[: text.rfind(b"\n") + 1]
        self.offset += len(whole)
        for line in whole.splitlines():
            attempts, _, body = line.partition(b" ")
            if message := self.ledger.receive(self.queue, body, int(attempts), self.output.stem):
                self.ledger.finish(self.queue, message)


@contextmanager
def consuming(program: Path, ledger: Ledger, queue: Queue, output: Path, *more_flags: str) -> Iterator[Consumer]:
    flags = [f"-lookup={FLEET_NAME}:{PORTS['lookup-http']}", f"-topic={queue[0]}", f"-channel={queue[1]}"]
    with stock.running([program, *flags, *more_flags], output) as process:
        consumer = Consumer(ledger, queue, process, output)
        yield consumer
        # A kill would leave messages in flight, which would then count as duplicates.
        process.terminate()
        process.wait(PATIENCE)
        consumer.read()
