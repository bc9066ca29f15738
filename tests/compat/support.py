"""What the tests and record.py have in common: the recordings, and nodes to make or open them."""

import json
from contextlib import closing, contextmanager
from pathlib import Path

from harness import LOOPBACK, PORTS, Node, wait_until

HERE = Path(__file__).parent

PAIR_FLAGS = (
    "-replicas=2",
    "-takeover-after=2s",
    "-msg-timeout=15m",
    "-max-msg-timeout=15m",
    "-max-defer-timeout=2000h",
)

# The ordered topic has COUNT messages of KEYS keys, and the first FINISHED of them are finished.
KEYS, COUNT, FINISHED = 10, 500, 100
ORDERED_BODIES = "\n".join(json.dumps({"k": n % KEYS, "n": n}) for n in range(COUNT))

# The channel `c` has finished REPLAY_COUNT messages, and the first REPLAY_DONE of them once more in a replay.
REPLAY_COUNT, REPLAY_DONE = 100, 30

# Each of these topics has a channel `c`. Its message 0 is finished, and the others are only in the shared log.
LOGGED_TOPICS = ("mail", "bills", "images")
LOGGED_NUMBERS = range(1, 41)


def logged_body(topic: str, number: int) -> bytes:
    return f"{topic}-{number:06}".ljust(100, ".").encode()


def builds_with(name):
    """The earlier builds whose folder has this file."""
    builds = sorted(path.parent.name for path in HERE.glob(f"*/{name}"))
    assert builds, f"no build has recorded {name}"
    return builds


def free_address():
    return f"{LOOPBACK}:{PORTS.get()}"


def running_node(*flags, gossip=None, data_path=None):
    """A node on free ports, for use in `with`."""
    addresses = (
        f"-gossip-address={gossip or free_address()}",
        f"-lookup-http-address={free_address()}",
        f"-lookup-tcp-address={free_address()}",
    )
    return closing(Node(*addresses, *flags, data_path=data_path))


@contextmanager
def running_pair(*flags, first_flags=(), data_paths=(None, None)):
    """Two nodes that know each other."""
    seed = free_address()
    flags = (f"-gossip-seed-address={seed}", *flags)
    with (
        running_node(*flags, *first_flags, gossip=seed, data_path=data_paths[0]) as first,
        running_node(*flags, data_path=data_paths[1]) as second,
    ):
        wait_until(lambda: len(first.get("/nodes").json()["producers"]) == 2, 30, what="the nodes know each other")
        yield first, second


def set_policy(node, policy):
    reply = node.http("PUT", "/config/policy", policy)
    assert reply.status == 200, reply


def count_dead_letters(node):
    return len(node.get("/dead", topic="bad", channel="c").json().get("letters", []))


def take_ordered(node):
    """Takes what the ordered channel hands out now, and returns the bodies by their receipts."""
    messages = node.must("/message/take", topic="t", channel="c", count=100, wait="2s").json()["messages"]
    return {message["receipt"]: json.loads(message["body"]) for message in messages}


def finish(node, receipts):
    node.post("/message/finish", "\n".join(receipts))
