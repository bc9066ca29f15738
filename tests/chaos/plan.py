"""Draws the features and the steps of an episode. The seed decides these, but not how processes interleave."""

import random
from collections.abc import Collection, Sequence
from dataclasses import dataclass

from harness.ledger import Queue

# Policies apply to `orders`. `events` has none, and its channel `late` is read only at the end, from the disks.
ORDERS, EVENTS, DEAD = "orders", "events", "orders.billing.dead"
BILLING, AUDIT = (ORDERS, "billing"), (ORDERS, "audit")
LIVE, LATE = (EVENTS, "live"), (EVENTS, "late")
GRAVES = (DEAD, "graves")

PLANNED = ("stop", "drain", "pause")
FAULTS = ("kill", "freeze", "lost-disk", "damage")
SICKNESSES = ("hang", "full-disk", "closed-port", "flap", "crash-loop")
# Those of the manual, each with the number of new nodes that it takes until the cluster has its size again.
PROCEDURES = {
    "remove": 1,
    "replace": 1,
    "scale-down": 2,
    "forget": 1,
    "empty-disk": 0,
    "rolling-restart": 0,
    "raise-factor": 0,
}
KINDS = (*PLANNED, *FAULTS, *SICKNESSES, *PROCEDURES)
FEATURES = ("in-order", "once", "dead-letters", "retention", "gateway", "http", "deferred", "requeues", "homes")

STEPS = 6
FACTOR_MAX = 3


@dataclass(frozen=True)
class Step:
    kind: str
    node: int
    # Seconds of undisturbed load before it, and of its own.
    calm: float
    lasts: float
    # What is paused meanwhile, so that there is a backlog: "topic", "channel" or nothing.
    paused: str | None
    # For damage: "kill", "stop" or nothing. A node that is to be forgotten is stopped with "stop", and else killed.
    restart: str | None
    # For a procedure: whether a machine is destroyed as soon as it has returned.
    loses_machine: bool


@dataclass(frozen=True)
class Plan:
    name: str
    size: int
    # The factor at the start, and how it is raised: "policy", "request" or "flag".
    replicas: int
    raises_by: str
    min_replicas: int
    durability: str
    file_bytes: int
    repair_flags: tuple[str, ...]
    # For the nodes at the start, and then for the spares.
    drains_on_stop: tuple[bool, ...]
    features: frozenset[str]
    steps: tuple[Step, ...]

    def draw(self, purpose: str) -> random.Random:
        return random.Random(f"{self.name}/{purpose}")

    def is_planned(self) -> bool:
        return all(step.kind in PLANNED for step in self.steps)

    def has_procedures(self) -> bool:
        return any(step.kind in PROCEDURES for step in self.steps)

    def has_home(self) -> bool:
        """Whether order and `once` hold across nodes."""
        return "homes" in self.features and not self.features.isdisjoint({"in-order", "once"})

    def queues(self) -> list[Queue]:
        return [BILLING, AUDIT, LIVE, LATE, *([GRAVES] if "dead-letters" in self.features else [])]

    def flags(self) -> list[list[str]]:
        """For each node. The waits are short, so that a step can outlast them."""
        common = [
            f"-replicas={self.replicas}",
            # A node refuses a `-min-replicas` above all its factors, and this topic is never used.
            *(["-replicas=^unused=2"] if self.replicas == 1 else []),
            f"-min-replicas={self.min_replicas}",
            f"-durability={self.durability}",
            f"-max-bytes-per-file={self.file_bytes}",
            "-takeover-after=2s",
            *self.repair_flags,
            "-msg-timeout=10s",
        ]
        return [[*common, *(["-drain-on-stop=4s"] if drains else [])] for drains in self.drains_on_stop]

    def policy(self) -> str:
        settings = {
            "in-order": [("orders", 'key = "/key"'), ("orders", 'channel = "*"\nin_order = true')],
            "once": [("orders", 'once = "1h"\nid = "/id"')],
            "dead-letters": [("orders", 'channel = "billing"\nmax_attempts = 4')],
            "retention": [("*", 'retention = "1h"')],
        }
        chosen = [policy for feature, policies in settings.items() if feature in self.features for policy in policies]
        if "homes" not in self.features:
            chosen.append(("orders", 'scope = "node"'))
        return "".join(f'[[policy]]\ntopic = "{topic}"\n{lines}\n' for topic, lines in chosen)

    def __str__(self) -> str:
        kinds = [step.kind + (f"-by-{self.raises_by}" if step.kind == "raise-factor" else "") for step in self.steps]
        steps = [kind + ("+loss" if step.loses_machine else "") for kind, step in zip(kinds, self.steps, strict=True)]
        return (
            f"{self.size} nodes, replicas {self.replicas} (at least {self.min_replicas}), "
            f"{self.durability}, files of {self.file_bytes}, {' '.join(self.repair_flags)}; "
            f"{' '.join(sorted(self.features))}; {' '.join(steps)}"
        )


def draw_plan(seed: int, episode: int, without: Collection[str]) -> Plan:
    name = f"{seed}/{episode}"
    draw = random.Random(name)
    size, replicas = draw.choice([3, 4]), draw.choice([2, 2, 3])
    durability = draw.choice(["os", "os", "fsync", "memory"])
    # A node that acknowledges alone may lose messages with its memory, or with its disk.
    min_replicas = draw.choice([2] if durability == "memory" else [1, 2, 2])
    file_bytes = draw.choice([8192, 32768, 1 << 20])
    features = frozenset(feature for feature in FEATURES if draw.random() < 0.65).difference(without)

    unfit = set(without)
    if min_replicas == 1:
        unfit |= {"lost-disk", "empty-disk", "forget", "hang", "flap"}
    if durability == "memory":
        unfit.add("damage")  # the writer's files need not have its messages, so nothing says when they are whole
    planned = [*PLANNED, "stop", "drain"]
    mixes = [planned, [*planned, *FAULTS * 2], [*PLANNED, *SICKNESSES * 2], [*KINDS, *PROCEDURES, *PROCEDURES]]
    [wanted] = draw.choices(mixes, [2, 3, 3, 5])
    kinds = [kind for kind in wanted if kind not in unfit] or [kind for kind in KINDS if kind not in unfit]
    if "raise-factor" in kinds and draw.random() < 0.35:
        replicas = 1
    steps = draw_steps(draw, kinds, size, replicas, may_lose=min_replicas > 1, may_pause="pause" not in without)

    procedures = [step for step in steps if step.kind in PROCEDURES]
    spares = sum(PROCEDURES[step.kind] + step.loses_machine for step in procedures)
    repair_flags = ["-repair-after=6s"]
    if procedures:
        # No timer may do what a procedure has left undone, and a slow repair exposes one that returns too early.
        repair_flags = ["-repair-after=1h", *draw.choice([[], ["-repair-rate=262144"]])]
    return Plan(
        name=name,
        size=size,
        replicas=replicas,
        raises_by=draw.choice(["policy", "request", "flag"]),
        min_replicas=min_replicas,
        durability=durability,
        file_bytes=file_bytes,
        repair_flags=tuple(repair_flags),
        drains_on_stop=tuple(draw.random() < 0.5 for _ in range(size + spares)),
        features=features,
        steps=tuple(steps),
    )


def draw_steps(
    draw: random.Random, kinds: Sequence[str], size: int, factor: int, may_lose: bool, may_pause: bool
) -> list[Step]:
    steps = []
    for _ in range(STEPS):
        possible = [kind for kind in kinds if kind != "raise-factor" or factor < FACTOR_MAX] or ["nothing"]
        # With one replica, the other steps would lose messages.
        kind = "raise-factor" if factor == 1 else draw.choice(possible)
        factor += kind == "raise-factor"
        paused = draw.choice(["topic", "channel", *([] if kind == "pause" else [None] * 3)])
        # Over before anyone notices, about when the failover begins, or well after it.
        lengths = [(0, 1), (2, 6), (8, 11), *([(32, 38)] * 2 if kind in SICKNESSES else [])]
        steps.append(
            Step(
                kind=kind,
                node=draw.randrange(size),
                calm=draw.uniform(1, 3),
                lasts=draw.uniform(*draw.choice(lengths)),
                paused=paused if may_pause else None,
                restart=draw.choice([None, None, "kill", "stop"]),
                loses_machine=draw.random() < 0.7 and kind in PROCEDURES and may_lose,
            )
        )
    return steps
