"""Nodes that run and cannot work. No root is needed, because sickness.c replaces functions of the system."""

import random
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from harness.cluster import GOSSIP
from harness.failures import Failure
from harness.ledger import Ledger
from harness.node import Node
from plan import EVENTS, ORDERS

# Seconds after the beginning of a sickness by which the other nodes must have gone on. `-takeover-after` is 2 s.
FAILOVER_MAX = 15.0


def build_library(folder: Path) -> Path:
    library = folder / "sickness.so"
    source = Path(__file__).with_suffix(".c")
    subprocess.run(["cc", "-shared", "-fPIC", "-O1", f"-DGOSSIP={GOSSIP}", "-o", library, source], check=True)
    return library


def preload(node: Node, library: Path) -> None:
    """Gives the node the library from its next start on. It is switched on by files that begin with `SICKNESS`."""
    node.environment |= {"LD_PRELOAD": str(library), "SICKNESS": f"{node.data}-has"}


@contextmanager
def marked(node: Node, kind: str) -> Iterator[None]:
    mark = Path(f"{node.environment['SICKNESS']}.{kind}")
    mark.touch()
    try:
        yield
    finally:
        mark.unlink()


def make_sick(node: Node, kind: str, seconds: float, draw: random.Random) -> None:
    """Returns when the node is well again."""
    until = time.monotonic() + seconds
    match kind:
        case "flap":
            while time.monotonic() < until:
                with marked(node, "cut"):
                    time.sleep(draw.uniform(0.5, 6))
                time.sleep(draw.uniform(0.5, 3))
        case "crash-loop":
            while time.monotonic() < until:
                node.kill()
                time.sleep(draw.uniform(0.1, 2))
                node.start()
                time.sleep(draw.uniform(0.3, 2))
        case _:
            with marked(node, kind):
                time.sleep(seconds)


def check_others_went_on(ledger: Ledger, others: Sequence[Node], began: float, ended: float) -> None:
    """Each topic took a publish at a healthy node, while the sick one was still sick."""
    if ended < began + FAILOVER_MAX + 10:
        return
    names = {node.name for node in others}
    stored = {
        message.topic
        for message in list(ledger.messages.values())
        for it in message.sends
        if it.outcome == "ok" and it.node in names and began + FAILOVER_MAX < it.ended < ended
    }
    if stuck := {ORDERS, EVENTS} - stored:
        raise Failure(f"no healthy node took a publish to {sorted(stuck)} for a while before {ended:.1f}")
