"""Counts the replicas of acknowledged messages in the files of one moment, without the program's help.

It finds messages by their bodies, in whichever log they are: a drain or a higher factor copies them into other logs.
"""

import os
import re
import shutil
import signal
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from harness.failures import Failure
from harness.ledger import Ledger, Message, Queue
from harness.node import Node

# As `Message.body` writes it. It has no other closing brace, so a body that was written in part does not match.
BODY = re.compile(rb'\{"id": "([^"]+)", "key": "[^"]*", "send": \d+, "padding": "[^"]*"\}')


class AtRisk(Failure):
    """Acknowledged messages have too few replicas."""

    kind = "at risk"


@contextmanager
def frozen(nodes: Sequence[Node]) -> Iterator[None]:
    with ExitStack() as stack:
        for node in nodes:
            node.send(signal.SIGSTOP)
            stack.callback(node.send, signal.SIGCONT)
        for node in nodes:
            os.waitid(os.P_PID, node.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        yield


class Snapshot:
    """Hard links to all segments, and their lengths. So a count may take long, and yet sees nothing that came later."""

    def __init__(self, ledger: Ledger, nodes: Sequence[Node]) -> None:
        self.ledger = ledger
        self.folder = nodes[0].data.with_name("snapshot")
        self.files: list[tuple[str, Path, int]] = []
        # A replica that moves from a disk not yet listed to one already listed would be missed.
        with frozen(nodes):
            self.at = ledger.now()
            for node in nodes:
                for file in node.data.rglob("*.seg"):
                    link = self.folder / file.relative_to(node.data.parent)
                    link.parent.mkdir(parents=True, exist_ok=True)
                    link.hardlink_to(file)
                    self.files.append((node.name, link, link.stat().st_size))

    def holders(self) -> defaultdict[str, set[str]]:
        """For the id of each message, the names of the nodes that have it."""
        holders: defaultdict[str, set[str]] = defaultdict(set)
        for name, file, length in self.files:
            with file.open("rb") as opened:
                for found in BODY.findall(opened.read(length)):
                    holders[found.decode(errors="replace")].add(name)
        return holders

    def check(self, after: str, queues: list[Queue], wanted: Callable[[Message], int]) -> Counter[int]:
        """Raises `AtRisk`, and keeps the links, if an unfinished message is on fewer nodes than is `wanted` for it.

        Returns how many messages have each number of replicas.
        """
        holders = self.holders()
        unfinished = {it.id: it for _, it in self.ledger.missing(queues) if it.acknowledged_at() < self.at}
        if not unfinished:
            raise Failure(f"after {after}, there is no backlog whose replicas could be counted")
        if short := [it for it in unfinished.values() if len(holders[it.id]) < wanted(it)]:
            places = Counter((" and ".join(sorted(holders[it.id])) or "no node", wanted(it)) for it in short)
            where = "; ".join(f"{count} on {names} instead of {goal}" for (names, goal), count in places.most_common(6))
            raise AtRisk(
                f"after {after}, at {self.at:.3f}, {len(short)} of {len(unfinished)} messages have too few replicas, "
                f"such as {short[0].id}, acknowledged at {short[0].acknowledged_at():.3f}: {where}"
            )
        shutil.rmtree(self.folder)
        return Counter(len(holders[name]) for name in unfinished)
