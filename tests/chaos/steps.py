"""Does to a cluster what a plan says.

One node is disturbed at a time, and the cluster settles before the next. Only a procedure of the manual is followed
by a loss at once, which it must have made safe. So no step excuses a lost message.
"""

import signal
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from failovers import log_sizes
from harness.cluster import create_queues
from harness.ledger import Ledger
from harness.node import Node
from manual import Manual
from plan import BILLING, ORDERS, PROCEDURES, SICKNESSES, Plan, Step
from procedures import Procedures
from replicas import wait_until_settled, wait_until_whole
from rot import choose_spot
from sickness import check_others_went_on, make_sick
from timeline import Period, Timeline


class Operator:
    def __init__(
        self, plan: Plan, ledger: Ledger, timeline: Timeline, all_nodes: Sequence[Node], manual: Manual
    ) -> None:
        self.ledger = ledger
        self.timeline = timeline
        self.all_nodes = all_nodes
        self.nodes = manual.members
        self.draw = plan.draw("damage")
        self.procedures = Procedures(plan, ledger, timeline, manual, self.pause_new_node)
        self.pause_request: str | None = None

    def perform(self, step: Step) -> None:
        node = self.nodes[step.node]
        with self.pause(step.paused):
            time.sleep(step.calm)
            replicated_until = self.ledger.now()
            wait_until_settled(self.nodes)
            kind = f"damage+{step.restart}" if step.kind == "damage" and step.restart else step.kind
            period = Period(kind, node.name, self.ledger.now())
            self.timeline.steps.append(period)
            self.timeline.log_sizes.append(log_sizes(self.all_nodes))
            if step.kind in PROCEDURES:
                self.ledger.note(f"step: {kind} {node.name} ({node.host})")
                self.procedures.perform(step, node, replicated_until)
            else:
                self.ledger.note(f"step: {kind} {node.name} ({node.host}) for {step.lasts:.1f} s")
                self.disturb(step, node)
            self.ledger.note(f"step: {kind} {node.name} is over")
            wait_until_settled(self.nodes)
            for it in (period, *self.timeline.losses):
                it.ended = min(it.ended, self.ledger.now())

    def disturb(self, step: Step, node: Node) -> None:
        match step.kind:
            case "stop" | "kill":
                self.end(node, step.kind)
                time.sleep(step.lasts)
                node.start()
            case "lost-disk":
                node.kill()
                node.wipe()
                time.sleep(step.lasts)
                node.start()
            case "drain":
                node.tell("POST", "/drain")
                time.sleep(step.lasts)
                node.tell("DELETE", "/drain")
            case "freeze":
                node.send(signal.SIGSTOP)
                time.sleep(step.lasts)
                node.send(signal.SIGCONT)
            case "damage":
                self.damage(node, step.restart)
            case kind if kind in SICKNESSES:
                began = self.ledger.now()
                make_sick(node, kind, step.lasts, self.draw)
                check_others_went_on(self.ledger, [it for it in self.nodes if it is not node], began, self.ledger.now())
            case _:
                time.sleep(step.lasts / 2)

    def end(self, node: Node, how: str) -> None:
        if how == "kill":
            node.kill()
        else:
            node.stop()

    def damage(self, node: Node, restart: str | None) -> None:
        # Without its state, a folder is only kept for `retention`, and is no replica any more.
        files = [file for state in node.data.glob("chapters/*/*/chapter.state") for file in state.parent.glob("*.seg")]
        spot = choose_spot(self.draw, files, by_size=True)
        # The chosen bytes may be so new that no other node has them yet.
        wait_until_whole(self.nodes)
        if restart:
            self.end(node, restart)
        self.ledger.note(f"step: {spot.damage() if spot else 'there is no replica to damage'}")
        if restart:
            node.start()
        wait_until_whole(self.nodes)

    @contextmanager
    def pause(self, what: str | None) -> Iterator[None]:
        if what is None:
            yield
            return
        query = f"topic={ORDERS}" + (f"&channel={BILLING[1]}" if what == "channel" else "")
        self.pause_request = f"/{what}/pause?{query}"
        self.tell(self.nodes, self.pause_request)
        period = Period(what, "", self.ledger.now())
        self.timeline.pauses.append(period)
        yield
        period.ended = self.ledger.now()
        self.pause_request = None
        self.tell(self.nodes, f"/{what}/unpause?{query}")

    def pause_new_node(self, node: Node) -> None:
        if self.pause_request:
            self.tell([node], self.pause_request)

    def tell(self, nodes: Sequence[Node], path: str) -> None:
        self.ledger.note(f"step: {path}")
        create_queues(nodes, [BILLING])  # a node with a new disk may not have it yet
        for node in nodes:
            node.tell("POST", path)
