"""Consumers over TCP and HTTP. They hold some messages for a while, so that every step meets some in flight."""

import heapq
import itertools
import json
import random
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from functools import partial
from urllib.parse import quote

from harness.cluster import GATEWAY_HTTP, GATEWAY_TCP, HTTP, TCP
from harness.ledger import Ledger, Message, Queue
from harness.node import Node
from harness.wire import MESSAGE, Address, Connection, request
from plan import BILLING, Plan

Client = Callable[[threading.Event], None]
Session = Callable[[Address, threading.Event], None]


class Consumer:
    def __init__(self, ledger: Ledger, queue: Queue, draw: random.Random, requeues: bool, holds: bool = True) -> None:
        self.ledger = ledger
        self.queue = queue
        self.draw = draw
        self.requeues = requeues
        self.holds = [0, 0, 0, 0.02, 0.3] if holds else [0]

    def run(
        self, session: Session, members: Sequence[Node], route: Sequence[Node], port: int, stop: threading.Event
    ) -> None:
        """Moves to the next node of its route after each error, as behind a load balancer that knows the members."""
        while not stop.is_set():
            for node in route:
                if node in members and not stop.is_set():
                    with suppress(OSError):
                        session((node.host, port), stop)
                    stop.wait(0.2)
            if not any(node in members for node in route):
                stop.wait(0.5)

    def decide(self, message: Message | None, attempts: int) -> int | None:
        """The delay of a requeue in milliseconds, or None to finish the message."""
        if message is None:
            return None
        if message.is_poison and self.queue == BILLING:
            return 0
        if self.requeues and attempts == 1 and self.draw.random() < 0.05:
            return self.draw.choice([0, 0, 300, 1500])
        self.ledger.finish(self.queue, message)
        return None

    def subscribe(self, address: Address, stop: threading.Event) -> None:
        held: list[tuple[float, int, str, int, Message | None]] = []
        numbers = itertools.count()
        with closing(Connection(address)) as connection:
            connection.command(f"SUB {' '.join(self.queue)}")
            connection.send("RDY 50")
            while not stop.is_set():
                frame = connection.frame(max(held[0][0] - time.monotonic(), 0) if held else 0.5)
                # An error frame refuses a late FIN or REQ, or else the node closes the connection.
                if frame is not None and frame[0] == MESSAGE:
                    attempts, name, body = int.from_bytes(frame[1][8:10]), frame[1][10:26].decode(), frame[1][26:]
                    message = self.ledger.receive(self.queue, body, attempts, f"{address[0]}:{address[1]}")
                    due = time.monotonic() + self.draw.choice(self.holds)
                    heapq.heappush(held, (due, next(numbers), name, attempts, message))
                while held and held[0][0] <= time.monotonic():
                    _, _, name, attempts, message = heapq.heappop(held)
                    delay = self.decide(message, attempts)
                    connection.send(f"FIN {name}" if delay is None else f"REQ {name} {delay}")

    def poll(self, address: Address, stop: threading.Event) -> None:
        # A pause between requests makes batches, which cost less.
        while not stop.wait(0.2):
            self.take(address, 50, "1s")

    def take(self, address: Address, count: int, wait: str) -> None:
        path = f"/message/take?topic={self.queue[0]}&channel={self.queue[1]}&count={count}&wait={wait}"
        taken = json.loads(request(address, "POST", path))["messages"]
        via = f"{address[0]}:{address[1]}"
        messages = [self.ledger.receive(self.queue, it["body"].encode(), it["attempts"], via) for it in taken]
        finished = []
        for it, message in zip(taken, messages, strict=True):
            delay = self.decide(message, it["attempts"])
            if delay is None:
                finished.append(it["receipt"])
            else:
                with suppress(OSError):  # then it times out, which requeues it too
                    request(address, "POST", f"/message/requeue?receipt={quote(it['receipt'])}&delay={delay}ms")
        if finished:
            request(address, "POST", "/message/finish", "\n".join(finished).encode())


def consumers_of(
    plan: Plan, ledger: Ledger, nodes: Sequence[Node], members: Sequence[Node], queue: Queue
) -> list[Client]:
    """One consumer at each node, or two that reach all nodes through a gateway or over HTTP."""
    draw = plan.draw(f"consumers/{queue}")
    way = draw.choice(["direct", *sorted(plan.features & {"gateway", "http"})])
    if way == "direct":
        port, routes = TCP, [[node] for node in nodes]
    else:
        port = GATEWAY_TCP if way == "gateway" else GATEWAY_HTTP if "gateway" in plan.features else HTTP
        routes = [draw.sample(nodes, len(nodes)) for _ in range(2)]
    clients: list[Client] = []
    for route in routes:
        consumer = Consumer(ledger, queue, random.Random(draw.random()), "requeues" in plan.features)
        session = consumer.poll if way == "http" else consumer.subscribe
        clients.append(partial(consumer.run, session, members, route, port))
    return clients
