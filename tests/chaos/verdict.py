"""Holds a ledger against the promises of docs/guarantees.md and docs/ordering.md. Each rule says what it excuses."""

import itertools
import math
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator

from harness.ledger import Delivery, Ledger, Message, Queue
from plan import AUDIT, BILLING, GRAVES, ORDERS, Plan
from timeline import Timeline

LOST_DISKS = ("lost-disk", "empty-disk", "forget")
KILLS = ("kill", "damage+kill", "crash-loop", *LOST_DISKS)
OUTAGES = (*KILLS, "freeze", "hang", "flap")


class Verdict:
    def __init__(self, plan: Plan, ledger: Ledger, timeline: Timeline) -> None:
        self.plan = plan
        self.ledger = ledger
        self.timeline = timeline
        self.deliveries = sorted(ledger.deliveries, key=lambda delivery: delivery.at)
        self.excused: Counter[str] = Counter()

    def violations(self) -> list[str]:
        found = [*(f"unknown body: {text}" for text in self.ledger.strangers), *self.early(), *self.paused()]
        if "once" in self.plan.features:
            found += self.stored_twice()
        if "in-order" in self.plan.features:
            for queue in (BILLING, AUDIT):
                found += self.overtaken(queue)
                if self.plan.is_planned():
                    found += self.stepped_back(queue)
        return found

    def happened(self, kinds: Collection[str], node: str | None, began: float, ended: float) -> bool:
        return any(
            step.kind in kinds and node in (None, step.node) and step.began <= ended and began <= step.ended
            for step in (*self.timeline.steps, *self.timeline.losses)
        )

    def early(self) -> Iterator[str]:
        """No deferred message comes before its time. The slack is for a wall clock that is being adjusted."""
        for it in self.deliveries:
            due = it.message.sends[it.send].began + it.message.delay
            if it.at < due - 0.05:
                yield f"early: {describe(it)}, but it was due at {due:.3f}"

    def paused(self) -> Iterator[str]:
        """What is published during a pause comes after it. A crash may forget the pause, which is in the journal."""
        for pause in self.timeline.pauses:
            queues = (BILLING, AUDIT) if pause.kind == "topic" else (BILLING,)
            for it in self.deliveries:
                if it.queue in queues and pause.began < it.message.sends[it.send].began and it.at < pause.ended:
                    if self.happened(KILLS, None, pause.began, it.at):
                        self.excused["delivered in a pause after a crash"] += 1
                    else:
                        yield f"paused: {describe(it)}, but the {pause.kind} was paused at {pause.began:.3f}"

    def stored_twice(self) -> Iterator[str]:
        """One try of a message is stored, whatever restarts and failovers lie between."""
        stored: defaultdict[str, set[int]] = defaultdict(set)
        for it in self.deliveries:
            if it.message.topic == ORDERS:
                stored[it.message.id].add(it.send)
        for name, numbers in stored.items():
            message = self.ledger.messages[name]
            for first, second in itertools.pairwise(sorted(numbers)):
                if excuse := self.excuse_for_copy(message, first, second):
                    self.excused[f"stored twice {excuse}"] += 1
                else:
                    tries = (
                        f"at {it.began:.3f} ({it.outcome})" for it in (message.sends[first], message.sends[second])
                    )
                    yield f"once: {name} was stored {' and '.join(tries)}"

    def excuse_for_copy(self, message: Message, first: int, second: int) -> str | None:
        began, ended = message.sends[first].began, message.sends[second].ended
        outcomes = [send.outcome for send in message.sends[first:second]]
        if set(outcomes) == {"refused"} and self.happened(["full-disk"], None, began, ended):
            return "after a refusal"  # a full disk may lose the id of a message that was delivered from memory
        if self.plan.has_home():
            # A try without an OK may be on the home alone, while another home takes the next one.
            is_unclear = "ok" not in outcomes and self.happened(OUTAGES, None, began, message.sends[first].ended)
            return "after a try that a lost home did not answer" if is_unclear else None
        if self.happened(LOST_DISKS, message.node, began, ended):
            return "after a lost disk"  # the second went to what is another node
        if self.happened(["crash-loop"], message.node, began, ended):
            return "after a failover"  # whose ids only the node that delivers the backlog knows
        if "ok" not in outcomes and outcomes[0] == "refused":
            return "after a refusal"  # which does not count, though its message may be delivered
        # Ids are as durable as messages: a replica may have one that the writer had not written yet.
        was_written = "ok" in outcomes and self.plan.durability != "memory"
        if not was_written and self.happened(KILLS, message.node, began, ended):
            return "after a crash before the write"
        return None

    def lines(self, queue: Queue) -> list[list[Delivery]]:
        """The deliveries of each key, of those messages whose place in the order is known.

        A failed try may be stored at any later time, and a deferred message blocks nothing until it is due. Without a
        home, a node with a new disk begins a new order.
        """
        lines: defaultdict[tuple[str, int], list[Delivery]] = defaultdict(list)
        for it in self.deliveries:
            send = it.message.sends[0]
            if it.queue == queue and it.send == 0 and send.outcome == "ok" and not it.message.delay:
                lines[it.message.key, 0 if self.plan.has_home() else send.disk].append(it)
        return list(lines.values())

    def overtaken(self, queue: Queue) -> Iterator[str]:
        """No message comes before a consumer has finished all earlier ones of its key. Crashes do not excuse that."""
        for line in self.lines(queue):
            first_deliveries = {it.message.id: it for it in reversed(line)}
            in_order = sorted(first_deliveries.values(), key=lambda it: serial(it.message))
            for place, it in enumerate(in_order):
                ahead = [other.message for other in in_order[:place] if self.blocks_until(queue, other) > it.at]
                unexcused = [message for message in ahead if not self.was_scattered(message, it.at)]
                if unexcused:
                    yield f"order: {describe(it)}, before {unexcused[0].id} was finished"
                elif ahead:
                    self.excused["overtook with chapters on several nodes"] += 1

    def blocks_until(self, queue: Queue, first: Delivery) -> float:
        if self.ledger.is_dead(queue, first.message) or (first.message.is_poison and queue == BILLING):
            # No client sees when it leaves the channel. Its first attempts may have been lost with a connection.
            return first.at if first.attempts == 1 and self.plan.is_planned() else 0
        return self.ledger.finished.get((queue, first.message.id), math.inf)

    def was_scattered(self, message: Message, until: float) -> bool:
        """Whether the chapters of its writer went to several nodes while the message waited."""
        began = message.sends[0].began
        scattered = self.timeline.scattered
        return any(it.node == message.node and it.began <= until and began <= it.ended for it in scattered)

    def stepped_back(self, queue: Queue) -> Iterator[str]:
        """Only a fault makes a node forget that a message was finished, so without one no key goes back."""
        for line in self.lines(queue):
            for before, it in itertools.pairwise(line):
                was_finished = self.ledger.finished.get((queue, it.message.id), math.inf) < before.at
                if serial(it.message) < serial(before.message) and was_finished:
                    yield f"stepped back: {describe(it)}, again and after {before.message.id}"


def lost(ledger: Ledger, queues: list[Queue]) -> list[str]:
    """Every channel gets every acknowledged message, until a consumer finishes it. Nothing excuses that."""
    found = []
    for queue, message in ledger.missing(queues):
        where = GRAVES if message.is_poison and queue == BILLING else queue
        found.append(f"lost: {message.id}, published at {message.sends[0].began:.3f}, is missing in {'/'.join(where)}")
    return found


def serial(message: Message) -> int:
    return int(message.id.rpartition("-")[2])


def describe(it: Delivery) -> str:
    return f"{'/'.join(it.queue)} got {it.message.id} (key {it.message.key}) at {it.at:.3f} by {it.via}"
