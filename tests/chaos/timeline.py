"""What was done to the nodes of an episode, and when. The times are those of its ledger."""

import math
from dataclasses import dataclass, field


@dataclass
class Period:
    """From just before a step until the cluster had settled again, or a pause."""

    kind: str
    node: str
    began: float
    ended: float = math.inf


@dataclass
class Timeline:
    steps: list[Period] = field(default_factory=list)
    # The machines that were destroyed right after a procedure, within its step.
    losses: list[Period] = field(default_factory=list)
    pauses: list[Period] = field(default_factory=list)
    # The sizes of the nodes' logs at the beginning of each step.
    log_sizes: list[list[int]] = field(default_factory=list)
    # When the chapters of `orders` that a node wrote went to several others.
    scattered: list[Period] = field(default_factory=list)
