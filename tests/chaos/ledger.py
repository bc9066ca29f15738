"""What clients sent and got, and what was done to the nodes. All times are of one monotonic clock.

Threads only append to lists and set single fields and entries, which needs no lock.
"""

import json
import math
import time
from dataclasses import dataclass, field
from pathlib import Path

from plan import BILLING, GRAVES, Queue


@dataclass
class Send:
    """One try to publish a message."""

    began: float
    node: str
    disk: int
    ended: float = math.inf
    # "ok", "refused", or "unknown" without an answer.
    outcome: str = "unknown"


@dataclass
class Message:
    id: str
    topic: str
    # Its publisher's node. Only a topic with a home is published at others too.
    node: str
    key: str
    padding: int
    delay: float = 0
    # Consumers of `orders/billing` never finish it.
    is_poison: bool = False
    sends: list[Send] = field(default_factory=list)

    def body(self, send: int) -> bytes:
        """Each try has a body of its own, so a consumer can tell a second copy from a second delivery."""
        padding = (self.id * self.padding)[: self.padding]
        return json.dumps({"id": self.id, "key": self.key, "send": send, "padding": padding}).encode()

    def is_acknowledged(self) -> bool:
        return any(send.outcome == "ok" for send in self.sends)

    def acknowledged_at(self) -> float:
        return min((send.ended for send in self.sends if send.outcome == "ok"), default=math.inf)


@dataclass(frozen=True)
class Delivery:
    at: float
    queue: Queue
    message: Message
    send: int
    attempts: int
    via: str


@dataclass
class Period:
    """From just before a step until the cluster had settled again, or a pause."""

    kind: str
    node: str
    began: float
    ended: float = math.inf


class Ledger:
    def __init__(self) -> None:
        self.began = time.monotonic()
        self.messages: dict[str, Message] = {}
        self.deliveries: list[Delivery] = []
        # When a consumer was first about to finish it. The node cannot have known it sooner.
        self.finished: dict[tuple[Queue, str], float] = {}
        self.strangers: list[str] = []
        self.steps: list[Period] = []
        # The machines that were destroyed right after a procedure, within its step.
        self.losses: list[Period] = []
        self.pauses: list[Period] = []
        # The sizes of the nodes' logs at the beginning of each step.
        self.log_sizes: list[list[int]] = []
        # When the chapters of `orders` that a node wrote went to several others.
        self.scattered: list[Period] = []
        self.notes: list[tuple[float, str]] = []

    def now(self) -> float:
        return time.monotonic() - self.began

    def note(self, text: str) -> None:
        self.notes.append((self.now(), text))

    def receive(self, queue: Queue, body: bytes, attempts: int, via: str) -> Message | None:
        """None if nobody published this."""
        try:
            fields = json.loads(body)
            message, send = self.messages[fields["id"]], fields["send"]
            is_known = body == message.body(send) and send < len(message.sends)
        except (ValueError, KeyError, TypeError):
            is_known = False
        if not is_known or message.topic != (BILLING if queue == GRAVES else queue)[0]:
            self.strangers.append(f"{'/'.join(queue)} got {body[:200]!r} by {via} at {self.now():.3f}")
            return None
        self.deliveries.append(Delivery(self.now(), queue, message, send, attempts, via))
        return message

    def finish(self, queue: Queue, message: Message) -> None:
        self.finished.setdefault((queue, message.id), self.now())

    def is_dead(self, queue: Queue, message: Message) -> bool:
        return queue == BILLING and (GRAVES, message.id) in self.finished

    def missing(self, queues: list[Queue]) -> list[tuple[Queue, Message]]:
        """Acknowledged messages that a channel has neither finished nor made a dead letter."""
        return [
            (queue, message)
            for message in list(self.messages.values())
            if message.is_acknowledged()
            for queue in queues
            if queue[0] == message.topic
            and (queue, message.id) not in self.finished
            and not self.is_dead(queue, message)
        ]

    def write(self, file: Path) -> None:
        """One line for each event, with the time of day too, as the logs of the nodes have it."""
        lines = list(self.notes)
        for message in self.messages.values():
            for number, send in enumerate(message.sends):
                what = f"{message.id} key={message.key} send={number} delay={message.delay}"
                lines.append((send.began, f"publish {what} at {send.node}: {send.outcome} at {send.ended:.3f}"))
        for it in self.deliveries:
            what = f"{it.message.id} key={it.message.key} send={it.send} attempts={it.attempts}"
            lines.append((it.at, f"deliver {'/'.join(it.queue)} {what} by {it.via}"))
        lines += [(at, f"finish {'/'.join(queue)} {name}") for (queue, name), at in self.finished.items()]
        lines += [(it.began, f"the chapters of {it.node} go to several nodes") for it in self.scattered]
        start = time.time() - self.now()
        with file.open("w") as out:
            for at, text in sorted(lines):
                clock = time.strftime("%T", time.localtime(start + at))
                print(f"{at:8.3f} {clock}.{int((start + at) % 1 * 1000):03} {text}", file=out)
