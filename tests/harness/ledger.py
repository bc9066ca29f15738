"""What clients sent and got. All times are seconds since the ledger was created, on one monotonic clock.

Threads only append to lists and set single fields and entries, which needs no lock.
"""

import itertools
import json
import math
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from harness.wire import Refused

# A topic and one of its channels.
Queue = tuple[str, str]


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
    # The consumers of a queue with dead letters never finish it.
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


class Ledger:
    def __init__(self, dead_letters: Mapping[Queue, Queue] | None = None) -> None:
        """`dead_letters` names, for each queue that has some, the queue from which they are consumed."""
        self.began = time.monotonic()
        self.dead_letters = dict(dead_letters or {})
        self._numbers = itertools.count()
        self.messages: dict[str, Message] = {}
        self.deliveries: list[Delivery] = []
        # When a consumer was first about to finish it. The node cannot have known it sooner.
        self.finished: dict[tuple[Queue, str], float] = {}
        self.strangers: list[str] = []
        self.notes: list[tuple[float, str]] = []

    def now(self) -> float:
        return time.monotonic() - self.began

    def note(self, text: str) -> None:
        self.notes.append((self.now(), text))

    def new_message(self, topic: str, padding: int, node: str = "") -> Message:
        """A message without a key, whose id is the next number."""
        return self.add(Message(str(next(self._numbers)), topic, node, key="", padding=padding))

    def add(self, message: Message) -> Message:
        self.messages[message.id] = message
        return message

    @contextmanager
    def sending(self, batch: Sequence[Message], node: str, disk: int = 0) -> Iterator[list[bytes]]:
        """Records one try to publish the bodies that it yields. They are acknowledged unless the block raises."""
        bodies = [message.body(len(message.sends)) for message in batch]
        send = Send(self.now(), node, disk)
        for message in batch:
            message.sends.append(send)
        try:
            yield bodies
            send.outcome = "ok"
        except Refused:
            send.outcome = "refused"
            raise
        finally:
            send.ended = self.now()

    def acknowledged(self) -> list[Message]:
        return [message for message in list(self.messages.values()) if message.is_acknowledged()]

    def receive(self, queue: Queue, body: bytes, attempts: int, via: str) -> Message | None:
        """None if nobody published this."""
        try:
            fields = json.loads(body)
            message, send = self.messages[fields["id"]], fields["send"]
            is_known = body == message.body(send) and send < len(message.sends)
        except (ValueError, KeyError, TypeError):
            is_known = False
        source = next((source for source, dead in self.dead_letters.items() if dead == queue), queue)
        if not is_known or message.topic != source[0]:
            self.strangers.append(f"{'/'.join(queue)} got {body[:200]!r} by {via} at {self.now():.3f}")
            return None
        self.deliveries.append(Delivery(self.now(), queue, message, send, attempts, via))
        return message

    def finish(self, queue: Queue, message: Message) -> None:
        self.finished.setdefault((queue, message.id), self.now())

    def is_dead(self, queue: Queue, message: Message) -> bool:
        return queue in self.dead_letters and (self.dead_letters[queue], message.id) in self.finished

    def missing(self, queues: Sequence[Queue]) -> list[tuple[Queue, Message]]:
        """Acknowledged messages that a channel has neither finished nor made a dead letter."""
        return [
            (queue, message)
            for message in self.acknowledged()
            for queue in queues
            if queue[0] == message.topic
            and (queue, message.id) not in self.finished
            and not self.is_dead(queue, message)
        ]

    def write(self, file: Path) -> None:
        """One line for each event, with the time of day too, as the logs of the nodes have it."""
        lines = list(self.notes)
        for message in list(self.messages.values()):
            for number, send in enumerate(message.sends):
                what = f"{message.id} key={message.key} send={number} delay={message.delay}"
                lines.append((send.began, f"publish {what} at {send.node}: {send.outcome} at {send.ended:.3f}"))
        for it in self.deliveries:
            what = f"{it.message.id} key={it.message.key} send={it.send} attempts={it.attempts}"
            lines.append((it.at, f"deliver {'/'.join(it.queue)} {what} by {it.via}"))
        lines += [(at, f"finish {'/'.join(queue)} {name}") for (queue, name), at in self.finished.items()]
        start = time.time() - self.now()
        with file.open("w") as out:
            for at, text in sorted(lines):
                clock = time.strftime("%T", time.localtime(start + at))
                print(f"{at:8.3f} {clock}.{int((start + at) % 1 * 1000):03} {text}", file=out)
