"""Draws the features and the steps of an episode. The seed decides these, but not how processes interleave."""

import random
from collections.abc import Collection
from dataclasses import dataclass

# Policies apply to `orders`. `events` has none, and its channel `late` is read only at the end, from the disks.
ORDERS, EVENTS, DEAD = "orders", "events", "orders.billing.dead"
Queue = tuple[str, str]
BILLING, AUDIT = (ORDERS, "billing"), (ORDERS, "audit")
LIVE, LATE = (EVENTS, "live"), (EVENTS, "late")
GRAVES = (DEAD, "graves")

PLANNED = ("stop", "drain", "pause")
FAULTS = ("kill", "freeze", "lost-disk", "damage")
FEATURES = ("in-order", "once", "dead-letters", "retention", "gateway", "http", "deferred", "requeues", "homes")

STEPS = 6


@dataclass(frozen=True)
class Step:
    kind: str
    node: int
    # Seconds of undisturbed load before it, and of its own.
    calm: float
    lasts: float
    # What is paused meanwhile, so that there is a backlog: "topic", "channel" or nothing.
    paused: str | None
    # For damage: "kill", "stop" or nothing.
    restart: str | None


@dataclass(frozen=True)
class Plan:
    name: str
    replicas: int
    min_replicas: int
    durability: str
    file_bytes: int
    drains_on_stop: tuple[bool, ...]
    features: frozenset[str]
    steps: tuple[Step, ...]

    def draw(self, purpose: str) -> random.Random:
        return random.Random(f"{self.name}/{purpose}")

    def is_planned(self) -> bool:
        return all(step.kind in PLANNED for step in self.steps)

    def has_home(self) -> bool:
        """Whether order and `once` hold across nodes."""
        return "homes" in self.features and not self.features.isdisjoint({"in-order", "once"})

    def queues(self) -> list[Queue]:
        return [BILLING, AUDIT, LIVE, LATE, *([GRAVES] if "dead-letters" in self.features else [])]

    def flags(self) -> list[list[str]]:
        """For each node. The waits are short, so that a step can outlast them."""
        common = [
            f"-replicas={self.replicas}",
            f"-min-replicas={self.min_replicas}",
            f"-durability={self.durability}",
            f"-max-bytes-per-file={self.file_bytes}",
            "-takeover-after=2s",
            "-repair-after=6s",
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
        return (
            f"{len(self.drains_on_stop)} nodes, replicas {self.replicas} (at least {self.min_replicas}), "
            f"{self.durability}, files of {self.file_bytes}; {' '.join(sorted(self.features))}; "
            f"{' '.join(step.kind for step in self.steps)}"
        )


def draw_plan(seed: int, episode: int, without: Collection[str]) -> Plan:
    name = f"{seed}/{episode}"
    draw = random.Random(name)
    size, replicas = draw.choice([3, 4]), draw.choice([2, 2, 3])
    durability = draw.choice(["os", "os", "fsync", "memory"])
    # A node that acknowledges alone may lose messages with its memory, or with its disk.
    min_replicas = draw.choice([2] if durability == "memory" else [1, 2, 2])
    file_bytes = draw.choice([8192, 32768, 1 << 20])
    drains_on_stop = tuple(draw.random() < 0.5 for _ in range(size))
    features = frozenset(feature for feature in FEATURES if draw.random() < 0.65).difference(without)

    unfit = set(without)
    if min_replicas == 1:
        unfit.add("lost-disk")
    if durability == "memory":
        unfit.add("damage")  # the writer's files need not have its messages, so nothing says when they are whole
    wanted = [*PLANNED, "stop", "drain", *(() if draw.random() < 0.35 else FAULTS * 2)]
    kinds = [kind for kind in wanted if kind not in unfit] or ["nothing"]
    steps = []
    for _ in range(STEPS):
        kind = draw.choice(kinds)
        paused = draw.choice(["topic", "channel", *([] if kind == "pause" else [None] * 3)])
        steps.append(
            Step(
                kind=kind,
                node=draw.randrange(size),
                calm=draw.uniform(1, 3),
                # Over before anyone notices, about when the failover begins, or well after it.
                lasts=draw.uniform(*draw.choice([(0, 1), (2, 6), (8, 11)])),
                paused=None if "pause" in without else paused,
                restart=draw.choice([None, None, "kill", "stop"]),
            )
        )
    return Plan(name, replicas, min_replicas, durability, file_bytes, drains_on_stop, features, tuple(steps))
