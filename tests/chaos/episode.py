"""One cluster from its start to the verdict."""

import threading
import traceback
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from consumers import Client, consumers_of
from failovers import scattered
from ledger import Ledger
from nodes import HTTP, Failure, Node, create_queues, running_cluster, wait_for
from plan import EVENTS, LATE, ORDERS, Plan
from publishers import Publisher
from replicas import wait_until_settled
from steps import Operator
from verdict import Verdict, lost
from wire import request


class Episode:
    def __init__(self, plan: Plan) -> None:
        self.plan = plan
        self.ledger = Ledger()
        self.violations: list[str] = []
        self.summary = ""

    def run(self, program: Path, folder: Path) -> None:
        nodes: Sequence[Node] = []
        try:
            with running_cluster(program, folder, self.plan.flags(), "gateway" in self.plan.features) as nodes:
                self.prepare(nodes)
                self.play(nodes)
        except Failure as failure:
            self.violations.append(f"stuck: {failure}")
        if not self.plan.has_home():
            self.ledger.scattered += scattered(nodes, self.ledger.steps, self.ledger.log_sizes)
        verdict = Verdict(self.plan, self.ledger)
        self.violations += [*(panic for node in nodes for panic in node.panics()), *verdict.violations()]
        acknowledged = sum(message.is_acknowledged() for message in self.ledger.messages.values())
        if not acknowledged:
            self.violations.append("stuck: no publish was acknowledged")
        self.summary = f"{self.ledger.now():.0f} s, {acknowledged} messages, {len(self.ledger.deliveries)} deliveries"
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

    def play(self, nodes: Sequence[Node]) -> None:
        plan, ledger = self.plan, self.ledger
        early = [it for queue in plan.queues() if queue != LATE for it in consumers_of(plan, ledger, nodes, queue)]
        publishers = [Publisher(plan, ledger, nodes, node, topic).run for node in nodes for topic in (ORDERS, EVENTS)]
        with self.running(early):
            with self.running(publishers):
                operator = Operator(plan, ledger, nodes)
                for step in plan.steps:
                    operator.perform(step)
                self.wait_for_publishers(nodes)
            with self.running(consumers_of(plan, ledger, nodes, LATE)):
                try:
                    wait_for("all messages are consumed", lambda: self.leftover(nodes))
                finally:
                    self.violations += lost(ledger, plan.queues())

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
    def running(self, clients: Sequence[Client]) -> Iterator[None]:
        stop = threading.Event()

        def guard(client: Client) -> None:
            try:
                client(stop)
            except Exception:
                self.violations.append(f"a client failed: {traceback.format_exc()}")

        threads = [threading.Thread(target=guard, args=[client], daemon=True) for client in clients]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            stop.set()
            for thread in threads:
                thread.join()
