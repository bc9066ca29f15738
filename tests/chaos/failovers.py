"""Finds the steps in which the chapters of one writer went to several nodes.

A topic without a home has no promise of order then.
It reads the logs. Polling /replicas would miss a chapter that moves and is finished or taken back within moments.
"""

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence

from harness.node import Node
from plan import ORDERS
from timeline import Period

IDENTITY = re.compile(rb"INFO: gossip node=(\w+)")
# A handover logs this too.
FAILOVER = re.compile(rb"serving the messages of another node topic=%b writer=(\w+)" % ORDERS.encode())

# Seconds for which a handover that has begun may go on after a short drain.
AFTERMATH = 1.0


def log_sizes(nodes: Sequence[Node]) -> list[int]:
    return [node.log.stat().st_size for node in nodes]


def scattered(nodes: Sequence[Node], steps: Sequence[Period], sizes: Sequence[list[int]]) -> Iterator[Period]:
    """`sizes` are those of the logs at the beginning of each step."""
    logs = [node.log.read_bytes() for node in nodes]
    names = {it: node.name for node, log in zip(nodes, logs, strict=True) for it in IDENTITY.findall(log)}
    for step, starts, ends in zip(steps, sizes, [*sizes[1:], log_sizes(nodes)], strict=False):
        servers: defaultdict[str, set[str]] = defaultdict(set)
        for node, log, start, end in zip(nodes, logs, starts, ends, strict=True):
            for writer in FAILOVER.findall(log[start:end]):
                servers[names[writer]].add(node.name)
        for name, others in servers.items():
            if len(others - {name}) > 1:
                yield Period("scattered", name, step.began, step.ended + AFTERMATH)
