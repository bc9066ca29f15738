"""The rule that "all well" means that the cluster works.

Whenever `grapevine status` has exited with 0 for 30 s, every topic has taken a publish at every node in that time, and
every message that was waiting has reached a consumer. Two warnings do not count, because the episodes cause them on
purpose: the channel that has no consumer until the end, and the crashes of the last ten minutes.
"""

import json
import math
import subprocess
import threading
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from harness.cluster import HTTP
from harness.ledger import Ledger, Queue
from harness.node import Node
from plan import EVENTS, LATE, ORDERS
from timeline import Timeline

WELL_FOR = 30.0
PERIOD = 2.0


@dataclass(frozen=True)
class Look:
    at: float
    is_well: bool
    members: frozenset[str]


def says_well(status: bytes) -> bool:
    if not status:
        return False
    return all(
        it["level"] == "notice"
        or it["kind"] == "crashes"
        or (it["kind"], it["topic"], it["channel"]) == ("no_consumer", *LATE)
        for it in json.loads(status)["troubles"]
    )


class AllWell:
    def __init__(self, program: Path, ledger: Ledger, timeline: Timeline, members: Sequence[Node]) -> None:
        self.program = program
        self.ledger = ledger
        self.timeline = timeline
        self.members = members
        self.looks: list[Look] = []

    def watch(self, stop: threading.Event) -> None:
        while not stop.wait(PERIOD):
            running = [node for node in self.members if node.is_started]
            if running:
                asked = running[len(self.looks) % len(running)]
                command = [str(self.program), "status", "-json", f"-nsqd-http-address={asked.host}:{HTTP}"]
                is_well = says_well(subprocess.run(command, capture_output=True, check=False).stdout)
                self.looks.append(Look(self.ledger.now(), is_well, frozenset(node.name for node in self.members)))

    def periods(self) -> Iterator[list[Look]]:
        """The shortest runs of good looks that last 30 s."""
        run: list[Look] = []
        for look in self.looks:
            run = [*run, look] if look.is_well else []
            while len(run) > 1 and look.at - run[1].at >= WELL_FOR:
                run = run[1:]
            if run and look.at - run[0].at >= WELL_FOR:
                yield run

    def await_period(self) -> None:
        """Gives the rule a chance to apply after the last step. Some troubles last longer."""
        began = self.ledger.now()
        while self.ledger.now() < began + WELL_FOR + 15 and not any(run[0].at > began for run in self.periods()):
            time.sleep(PERIOD)

    def violations(self, consumed: Sequence[Queue]) -> list[str]:
        """Those of the first period that has any. `consumed` are the queues with consumers."""
        for run in self.periods():
            began, ended = run[0].at, run[-1].at
            nodes = frozenset.intersection(*(look.members for look in run))
            if found := [*self.refusing(nodes, began, ended), *self.waiting(consumed, began, ended)]:
                return [f"all well from {began:.1f} to {ended:.1f}, but {what}" for what in found]
        return []

    def refusing(self, nodes: frozenset[str], began: float, ended: float) -> Iterator[str]:
        """A node that an operator drains or removes refuses publishes on purpose."""
        leaving = {step.node for step in self.timeline.steps if step.kind in ("remove", "replace", "scale-down")}
        pairs = {(node, topic) for node in nodes - leaving for topic in (ORDERS, EVENTS)}
        for message in self.ledger.messages.values():
            stored = (it for it in message.sends if it.outcome == "ok" and began < it.ended < ended)
            pairs -= {(it.node, message.topic) for it in stored}
        return (f"{node} took no publish to {topic}" for node, topic in sorted(pairs))

    def waiting(self, consumed: Sequence[Queue], began: float, ended: float) -> Iterator[str]:
        is_paused = any(pause.began < ended and began < pause.ended for pause in self.timeline.pauses)
        first: dict[tuple[Queue, str], float] = {}
        for it in self.ledger.deliveries:
            first.setdefault((it.queue, it.message.id), it.at)
        for queue in consumed:
            if is_paused and queue[0] == ORDERS:
                continue
            due = (it for it in self.ledger.messages.values() if it.acknowledged_at() + it.delay < began)
            late = [it.id for it in due if it.topic == queue[0] and first.get((queue, it.id), math.inf) > ended]
            if late:
                yield f"{'/'.join(queue)} did not get {late[0]} and {len(late) - 1} more"
