"""One cluster from its start to the verdict."""

import threading
import traceback
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from all_well import AllWell
from consumers import Client, consumers_of
from failovers import scattered
from harness.cluster import HTTP, create_queues, running_cluster
from harness.failures import Failure
from harness.ledger import Ledger
from harness.node import Node
from harness.waiting import wait_for
from harness.wire import request
from manual import Manual
from plan import BILLING, EVENTS, GRAVES, LATE, ORDERS, SICKNESSES, Plan
from publishers import Publisher
from replicas import wait_until_settled
from sickness import build_library, preload
from steps import Operator
from timeline import Timeline
from verdict import Verdict, lost

# Messages that the nodes get before an episode with procedures, so that already the first has something to move. One
# node gets far more, because a drain that needs long for a node's own messages hides that it ignores those of others.
BACKLOG, LARGE_BACKLOG, BACKLOG_PADDING = 50, 1000, 1000


class Episode:
    def __init__(self, plan: Plan) -> None:
        self.plan = plan
        self.ledger = Ledger(dead_letters={BILLING: GRAVES})
        self.timeline = Timeline()
        self.violations: list[str] = []
        self.summary = ""
        self.periods_well = 0

    def run(self, program: Path, folder: Path) -> None:
        plan = self.plan
        nodes: Sequence[Node] = []
        flags = plan.flags()
        spares = len(flags) - plan.size
        library = build_library(folder) if any(step.kind in SICKNESSES for step in plan.steps) else None

        def prepare_node(node: Node) -> None:
            if library is not None:
                preload(node, library)

        try:
            with running_cluster(program, folder, flags, "gateway" in plan.features, spares, prepare_node) as nodes:
                manual = Manual(program, nodes, plan.draw("commands"), self.ledger.note)
                self.prepare(manual.members)
                self.play(nodes, manual, AllWell(program, self.ledger, self.timeline, manual.members))
        except Failure as failure:
            self.violations.append(f"{failure.kind}: {failure}")
        if not self.plan.has_home():
            self.timeline.scattered += scattered(nodes, self.timeline.steps, self.timeline.log_sizes)
        for period in self.timeline.scattered:
            self.ledger.notes.append((period.began, f"the chapters of {period.node} go to several nodes"))
        verdict = Verdict(self.plan, self.ledger, self.timeline)
        self.violations += [*(panic for node in nodes for panic in node.panics()), *verdict.violations()]
        acknowledged = len(self.ledger.acknowledged())
        if not acknowledged:
            self.violations.append("stuck: no publish was acknowledged")
        self.summary = f"{self.ledger.now():.0f} s, {acknowledged} messages, {len(self.ledger.deliveries)} deliveries"
        self.summary += f", {self.periods_well} times all well for 30 s"
        self.summary += "".join(f"; excused: {count} {what}" for what, count in verdict.excused.items())

    def prepare(self, nodes: Sequence[Node]) -> None:
        wait_until_settled(nodes)
        if policy := self.plan.policy().encode():
            nodes[0].tell("PUT", "/config/policy", policy)

            def obstacle() -> str | None:
                texts = [request((node.host, HTTP), "GET", "/config/policy") for node in nodes]
                return None if all(text.strip() == policy.strip() for text in texts) else f"they have {texts}"

            wait_for("all nodes have the policies", obstacle)
        create_queues(nodes, self.plan.queues())

    def play(self, nodes: Sequence[Node], manual: Manual, all_well: AllWell) -> None:
        """`nodes` has the spares too. The clients of a node work while it is a member."""
        plan, ledger, members = self.plan, self.ledger, manual.members
        consumers = {queue: consumers_of(plan, ledger, nodes, members, queue) for queue in plan.queues()}
        late = consumers.pop(LATE)
        publishers = [self.publisher(members, node, topic) for node in nodes for topic in (ORDERS, EVENTS)]
        fullest = plan.draw("backlog").choice(members)
        for it in publishers:
            if plan.has_procedures() and it.topic == EVENTS and it.node in members:
                it.fill(LARGE_BACKLOG if it.node is fullest else BACKLOG, BACKLOG_PADDING)
        with running([it for clients in consumers.values() for it in clients], self.violations):
            with running([all_well.watch, *(it.run for it in publishers)], self.violations):
                operator = Operator(plan, ledger, self.timeline, nodes, manual)
                for step in plan.steps:
                    operator.perform(step)
                self.wait_for_publishers(members)
                if any(step.kind in SICKNESSES for step in plan.steps):
                    all_well.await_period()
            self.violations += all_well.violations(list(consumers))
            self.periods_well = sum(1 for _ in all_well.periods())
            with running(late, self.violations):
                try:
                    wait_for("all messages are consumed", lambda: self.leftover(members))
                finally:
                    self.violations += lost(ledger, plan.queues())

    def publisher(self, members: Sequence[Node], node: Node, topic: str) -> Publisher:
        draw = self.plan.draw(f"publisher/{node.name}/{topic}")
        return Publisher(self.ledger, members, node, topic, draw, self.plan.features, self.plan.has_home())

    def wait_for_publishers(self, nodes: Sequence[Node]) -> None:
        """A node that refuses everything loses nothing, so each must be seen to work again."""
        since = self.ledger.now()

        def obstacle() -> str | None:
            waiting = {(node.name, topic) for node in nodes for topic in (ORDERS, EVENTS)}
            for message in list(self.ledger.messages.values()):
                waiting -= {(it.node, message.topic) for it in message.sends if it.outcome == "ok" and it.began > since}
            return f"not {sorted(waiting)}" if waiting else None

        wait_for("all nodes acknowledge publishes", obstacle)

    def leftover(self, nodes: Sequence[Node]) -> str | None:
        for node in nodes:
            node.check_running()
            if left := node.get("/drain")["left"]:
                return f"{node.name} has {left}"
        missing = self.ledger.missing(self.plan.queues())
        return f"{len(missing)} are missing, though no node has any" if missing else None


@contextmanager
def running(clients: Sequence[Client], violations: list[str]) -> Iterator[None]:
    stop = threading.Event()

    def guard(client: Client) -> None:
        try:
            client(stop)
        except Exception:
            violations.append(f"a client failed: {traceback.format_exc()}")

    threads = [threading.Thread(target=guard, args=[client], daemon=True) for client in clients]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        stop.set()
        for thread in threads:
            thread.join()
