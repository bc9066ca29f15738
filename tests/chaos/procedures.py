"""Follows a procedure of the manual, and holds it to its rule.

As soon as the last step has returned, any one machine may be lost for good, and nothing acknowledged is missing. The
count on the disks covers every machine. Only a real loss shows that the replicas are also delivered, so most steps
destroy one machine too. New nodes then bring the cluster back to its size.
"""

import time
from collections.abc import Callable

from harness.ledger import Ledger, Message
from harness.node import Node
from manual import Manual
from plan import Plan, Step
from snapshot import Snapshot
from timeline import Period, Timeline


class Procedures:
    def __init__(
        self, plan: Plan, ledger: Ledger, timeline: Timeline, manual: Manual, prepare: Callable[[Node], None]
    ) -> None:
        """`prepare` gets each new node before clients do."""
        self.plan = plan
        self.ledger = ledger
        self.timeline = timeline
        self.manual = manual
        self.members = manual.members
        self.prepare = prepare
        self.factor = plan.replicas
        self.draw = plan.draw("losses")

    def perform(self, step: Step, node: Node, replicated_until: float) -> None:
        """What was acknowledged before `replicated_until` has all its replicas now."""
        self.follow(step, node)
        snapshot = Snapshot(self.ledger, self.members)
        wanted = self.wanted(replicated_until)
        victim = self.draw.choice(self.members) if step.loses_machine else None
        if victim:
            self.timeline.losses.append(Period("lost-disk", victim.name, snapshot.at))
            victim.check_running()
            self.manual.destroy(victim)
        self.check(snapshot, step.kind, wanted)
        self.grow_to(self.plan.size)
        if victim:
            self.manual.forget(victim)
            snapshot = Snapshot(self.ledger, self.members)
            self.check(snapshot, f"{step.kind}, a loss and forget", self.wanted(replicated_until))
        self.manual.clean_up()

    def follow(self, step: Step, node: Node) -> None:
        match step.kind:
            case "remove":
                self.manual.remove(node)
            case "replace":
                self.manual.add(self.prepare)
                self.manual.remove(node)
            case "scale-down":
                self.manual.add(self.prepare)
                time.sleep(step.calm)
                self.manual.remove(node)
                self.manual.remove(self.draw.choice(self.members))
            case "forget":
                self.forget(node, is_stopped=step.restart == "stop", absence=step.lasts)
            case "empty-disk":
                node.kill()
                node.wipe()
                time.sleep(step.lasts)
                node.start()
                self.manual.wait_for_replicas()
            case "rolling-restart":
                self.manual.restart_all()
            case "raise-factor":
                self.raise_factor()
            case _:
                raise ValueError(f"there is no procedure {step.kind}")

    def forget(self, node: Node, is_stopped: bool, absence: float) -> None:
        # Builds without `status -wait` refuse to forget a node that has stopped cleanly.
        if is_stopped and self.manual.status_waits:
            node.stop()
        else:
            node.kill()
        self.manual.destroy(node)
        time.sleep(absence)
        self.grow_to(self.factor)
        self.manual.forget(node)

    def raise_factor(self) -> None:
        self.factor += 1
        self.ledger.note(f"step: factor {self.factor} by {self.plan.raises_by}")
        match self.plan.raises_by:
            case "policy":
                self.manual.set_policy(f'{self.plan.policy()}[[policy]]\ntopic = "*"\nreplicas = {self.factor}\n')
            case "request":
                for topic in sorted({topic for topic, _ in self.plan.queues()}):
                    self.draw.choice(self.members).tell("POST", f"/topic/replicas?topic={topic}&n={self.factor}")
            case _:
                for node in [*self.members, *self.manual.spares]:
                    node.set_flag("-replicas", str(self.factor))
                self.manual.restart_all()  # whose last step is the wait
                return
        self.manual.wait_for_replicas()

    def grow_to(self, size: int) -> None:
        while len(self.members) < size:
            self.manual.add(self.prepare)

    def wanted(self, replicated_until: float) -> Callable[[Message], int]:
        """The number of disks that must have a message now."""
        full = min(self.factor, len(self.members))
        in_memory = 1 if self.plan.durability == "memory" else 0  # at its writer

        def replicas(message: Message) -> int:
            # A slow replica may lack a new message at any time, as long as `min_replicas` have it. A dead letter is
            # new when it is made, and no client sees when that is.
            is_new = message.acknowledged_at() >= replicated_until or message.is_poison
            return (self.plan.min_replicas if is_new else full) - in_memory

        return replicas

    def check(self, snapshot: Snapshot, after: str, wanted: Callable[[Message], int]) -> None:
        counts = snapshot.check(after, self.plan.queues(), wanted)
        self.ledger.note(f"step: after {after}, messages by their number of replicas: {dict(sorted(counts.items()))}")
