"""A publisher that sends one request at a time. It stays with one node, unless its topic has a home.

It works only while that node is a member.
"""

import random
import struct
import threading
from collections.abc import Collection, Sequence
from functools import partial

from harness.cluster import GATEWAY_HTTP, GATEWAY_TCP, HTTP, TCP
from harness.ledger import Ledger, Message
from harness.node import Node
from harness.waiting import wait_for
from harness.wire import Connection, request, sized
from plan import EVENTS, ORDERS

KEYS = 4
FILL_BATCH = 100


class Publisher:
    def __init__(
        self,
        ledger: Ledger,
        members: Sequence[Node],
        node: Node,
        topic: str,
        draw: random.Random,
        features: Collection[str] = (),
        has_home: bool = False,
        pace: tuple[float, float] = (0.05, 0.5),
    ) -> None:
        """`pace` has the least and the most seconds between two requests."""
        self.features = features
        self.ledger = ledger
        self.members = members
        self.node = node
        self.topic = topic
        self.draw = draw
        self.pace = pace
        self.uses_http = "http" in features and self.draw.random() < 0.5
        roams = topic == ORDERS and has_home
        self.targets = members if roams else [node]
        # A gateway may pass a publish on to another node. Without a home, that promises neither order nor `once`.
        uses_gateway = "gateway" in features and (topic == EVENTS or (roams and self.draw.random() < 0.5))
        tcp, http = (GATEWAY_TCP, GATEWAY_HTTP) if uses_gateway else (TCP, HTTP)
        self.port = http if self.uses_http else tcp
        self.connections: dict[Node, Connection] = {}
        self.sent: list[Message] = []

    def run(self, stop: threading.Event) -> None:
        while not stop.wait(self.draw.uniform(*self.pace) if self.node in self.members else 0.5):
            if self.node in self.members:
                batch = self.next_batch()
                while not self.publish(batch) and not stop.wait(0.25) and self.node in self.members:
                    pass
        for node in list(self.connections):
            self.disconnect(node)

    def fill(self, count: int, padding: int) -> None:
        """Publishes a backlog as fast as it can."""

        def obstacle(batch: list[Message]) -> str | None:
            return None if self.publish(batch) else f"the outcome is {batch[0].sends[-1].outcome}"

        for done in range(0, count, FILL_BATCH):
            batch = [self.new_message(delay=0) for _ in range(min(FILL_BATCH, count - done))]
            for message in batch:
                message.padding = padding
            wait_for(f"{self.node.name} takes a backlog", partial(obstacle, batch))

    def next_batch(self) -> list[Message]:
        luck = self.draw.random()
        if luck < 0.15 and "once" in self.features and self.topic == ORDERS and self.sent:
            return [self.draw.choice(self.draw.choice([self.sent, self.sent[-3:]]))]
        if luck > 0.9 and "deferred" in self.features:
            return [self.new_message(delay=self.draw.choice([0.5, 2, 6]))]
        return [self.new_message(delay=0) for _ in range(self.draw.choice([1, 1, 1, 3]))]

    def new_message(self, delay: float) -> Message:
        name = self.node.name
        message = Message(
            id=f"{name}-{self.topic}-{len(self.sent)}",
            topic=self.topic,
            node=name,
            key=f"{name}-{self.draw.randrange(KEYS)}",
            padding=self.draw.choice([0, 100, 400, 2000]),
            delay=delay,
            is_poison="dead-letters" in self.features and self.topic == ORDERS and self.draw.random() < 0.04,
        )
        self.sent.append(message)
        return self.ledger.add(message)

    def publish(self, batch: list[Message]) -> bool:
        node = self.draw.choice(list(self.targets))
        try:
            with self.ledger.sending(batch, node.name, node.disk) as bodies:
                self.transmit(node, bodies, int(batch[0].delay * 1000))
        except OSError:
            self.disconnect(node)
            return False
        return True

    def transmit(self, node: Node, bodies: list[bytes], delay_ms: int) -> None:
        address = (node.host, self.port)
        if self.uses_http:
            path = f"/{'pub' if len(bodies) == 1 else 'mpub'}?topic={self.topic}"
            request(address, "POST", path + (f"&defer={delay_ms}" if delay_ms else ""), b"\n".join(bodies))
            return
        if node not in self.connections:
            self.connections[node] = Connection(address)
        connection = self.connections[node]
        if delay_ms:
            connection.command(f"DPUB {self.topic} {delay_ms}", bodies[0])
        elif len(bodies) == 1:
            connection.command(f"PUB {self.topic}", bodies[0])
        else:
            connection.command(f"MPUB {self.topic}", struct.pack(">I", len(bodies)) + b"".join(map(sized, bodies)))

    def disconnect(self, node: Node) -> None:
        if connection := self.connections.pop(node, None):
            connection.close()
