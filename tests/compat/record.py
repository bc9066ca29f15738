"""Records what the program in NSQD_CMD stores, so that later builds are tested against it."""

import argparse
import json
import os
import tarfile
import time
from contextlib import suppress
from pathlib import Path

import shared_log
from harness import Timeout, consumer
from support import (
    FINISHED,
    LOGGED_NUMBERS,
    LOGGED_TOPICS,
    ORDERED_BODIES,
    PAIR_FLAGS,
    REPLAY_COUNT,
    REPLAY_DONE,
    count_dead_letters,
    finish,
    logged_body,
    running_node,
    running_pair,
    set_policy,
    take_ordered,
)

HOUR_MS = 3_600_000
PAIR_POLICY = """
[[policy]]
topic = "bad"
channel = "c"
max_attempts = 2

[[policy]]
topic = "kept"
retention = "1000h"
"""
REPLAY_POLICY = """
[[policy]]
topic = "retained"
retention = "87600h"
"""
ORDERED_POLICY = """
[[policy]]
topic = "t"
key = "/k"
once = "87600h"
id = "/n"

[[policy]]
topic = "t"
channel = "c"
in_order = true
"""


def publish(node, topic, bodies):
    for at in range(0, len(bodies), 500):
        node.must("/mpub", "\n".join(map(str, bodies[at : at + 500])), topic=topic)


def publish_named(node, topic, numbers, size=0):
    publish(node, topic, [f"{topic}-{number:06}".ljust(size, ".") for number in numbers])


def consume(node, topic, channel, count, requeue_ms=None):
    """Finishes so many messages, or requeues them with this delay."""
    with consumer(node, topic, channel, min(count, 2500)) as conn:
        for _ in range(count):
            message = conn.read_message(timeout=15)
            if requeue_ms is None:
                conn.fin(message.id)
            else:
                conn.req(message.id, requeue_ms)
        # A close with unread messages resets the connection, and the node would miss the last answers.
        conn.cls()


def fill_node(node):
    """Leaves messages in every state, and returns what a later build must find, by topic and channel."""
    expected = {}

    node.create("plain", "all")
    node.create("plain", "half")
    publish_named(node, "plain", range(2000), 100)
    consume(node, "plain", "half", 1000)
    expected["plain"] = {"all": {"left": list(range(2000))}, "half": {"left": list(range(1000, 2000))}}

    node.create("tried", "again")
    publish_named(node, "tried", range(20))
    for _ in range(2):
        consume(node, "tried", "again", 20, requeue_ms=0)
    expected["tried"] = {"again": {"left": list(range(20)), "attempts_at_least": 2}}

    node.create("later", "due")
    publish_named(node, "later", range(10))
    consume(node, "later", "due", 10, requeue_ms=HOUR_MS)
    for number in range(10, 15):
        node.must("/pub", f"later-{number:06}", topic="later", defer=HOUR_MS)
    expected["later"] = {"due": {"left": list(range(15)), "deferred": 15}}

    publish_named(node, "waiting", range(300))
    expected["waiting"] = {"None": {"left": list(range(300))}}

    node.create("paused", "one")
    node.create("paused", "two")
    publish_named(node, "paused", range(50))
    node.must("/channel/pause", topic="paused", channel="one")
    node.must("/topic/pause", topic="paused")
    publish_named(node, "paused", range(50, 80))
    left = list(range(80))
    expected["paused"] = {"one": {"left": left, "paused": True}, "two": {"left": left}, "paused": True}

    node.create("big", "c")
    node.must("/pub", b"x" * 1_000_000, topic="big")
    node.must("/pub", bytes(range(256)) * 8, topic="big")
    expected["big"] = {"c": {"sizes": [1_000_000, 2048]}}

    # One message waits while all behind it are finished, so it moves into the side log.
    node.create("moved", "c")
    node.must("/pub", "moved-000000", topic="moved", defer=HOUR_MS)
    publish_named(node, "moved", range(1, 9001), 100)
    consume(node, "moved", "c", 9000)
    expected["moved"] = {"c": {"left": [0], "deferred": 1}}

    node.create("gone", "c")
    publish_named(node, "gone", range(10))
    node.must("/topic/delete", topic="gone")
    return expected


def fill_pair(a, b):
    """Leaves replicated messages in every state, and returns what a later build must find."""
    set_policy(a, PAIR_POLICY)
    a.create("orders", "mail")
    a.create("orders", "bill")
    time.sleep(3)  # The other node learns of the channels.
    publish(a, "orders", range(2000))
    publish(b, "orders", range(2000, 3000))
    consume(a, "orders", "mail", 500)

    a.create("later", "due")
    for number in range(20):
        a.must("/pub", str(number), topic="later", defer=1000 * HOUR_MS)
    publish(a, "waiting", range(300))

    a.create("bad", "c")
    publish(a, "bad", range(10))
    with consumer(a, "bad", "c", 10) as conn, suppress(Timeout):
        while True:
            conn.req(conn.read_message(timeout=2).id)

    a.create("kept", "c")
    publish(a, "kept", range(100))
    consume(a, "kept", "c", 100)

    a.create("stopped", "c")
    publish(a, "stopped", range(40))
    a.must("/channel/pause", topic="stopped", channel="c")

    read = {
        "orders": {"mail": [500, 3000], "bill": [0, 3000]},
        "waiting": {"first": [0, 300]},
        "stopped": {"c": [0, 40]},
    }
    return {"read": read, "deferred": {"later": 20}, "dead": 10}


def wait_for_checkpoints():
    time.sleep(4)


def pack(archive, **nodes):
    with tarfile.open(archive, "w:gz") as tar:
        for name, node in nodes.items():
            tar.add(node.data_path, arcname=name)


def record_node(folder):
    with running_node("-max-bytes-per-file=65536", "-msg-timeout=15m", "-max-msg-timeout=15m") as node:
        expected = fill_node(node)
        wait_for_checkpoints()
        node.stop()
        pack(folder / "data.tar.gz", data=node)
    (folder / "expected.json").write_text(json.dumps(expected, indent=1))


def record_pair(folder):
    with running_pair(*PAIR_FLAGS) as (a, b):
        expected = fill_pair(a, b)
        with consumer(a, "orders", "bill", 1500) as holder:
            holder.read_messages(1500, finish=False)
            wait_for_checkpoints()
            assert count_dead_letters(a) == expected["dead"]
            a.kill()
            b.kill()
        pack(folder / "pair.tar.gz", a=a, b=b)
    (folder / "pair.json").write_text(json.dumps(expected, indent=1))


def record_ordered(folder):
    with running_node() as node:
        set_policy(node, ORDERED_POLICY)
        node.create("t", "c")
        node.must("/mpub", ORDERED_BODIES, topic="t")

        left = set(range(FINISHED))
        while left:
            early = {receipt: body["n"] for receipt, body in take_ordered(node).items() if body["n"] < FINISHED}
            finish(node, early)
            left -= set(early.values())

        wait_for_checkpoints()
        node.kill()
        pack(folder / "ordered.tar.gz", data=node)


def record_shared_log(folder: Path) -> None:
    with running_node("-durability=fsync") as node:
        # The first message of a segment is synced directly, so it is finished here.
        for topic in LOGGED_TOPICS:
            node.create(topic, "c")
            node.must("/pub", logged_body(topic, 0), topic=topic)
            consume(node, topic, "c", 1)
        for number in LOGGED_NUMBERS:
            for topic in LOGGED_TOPICS:
                node.must("/pub", logged_body(topic, number), topic=topic)
        wait_for_checkpoints()
        node.kill()

        # A kill leaves the page cache intact. A power failure would leave only what was synced.
        data_path = Path(node.data_path)
        for file, offset in shared_log.first_logged_offsets(data_path).items():
            os.truncate(file, offset)
        left = b"".join(file.read_bytes() for file in data_path.glob("topics/*/*") if file.is_file())
        for topic in LOGGED_TOPICS:
            assert all(logged_body(topic, number) not in left for number in LOGGED_NUMBERS), topic
        pack(folder / "shared-log.tar.gz", data=node)


def record_replay(folder: Path) -> None:
    with running_node() as node:
        set_policy(node, REPLAY_POLICY)
        topic = "retained"
        node.create(topic, "c")
        publish(node, topic, range(REPLAY_COUNT))
        consume(node, topic, "c", REPLAY_COUNT)
        node.must("/channel/seek", topic=topic, channel="c", to="oldest")
        taken = node.must("/message/take", topic=topic, channel="c", count=REPLAY_DONE, wait="5s").json()
        assert [int(message["body"]) for message in taken["messages"]] == list(range(REPLAY_DONE))
        finish(node, [message["receipt"] for message in taken["messages"]])
        wait_for_checkpoints()
        node.kill()
        pack(folder / "replay.tar.gz", data=node)


RECORDINGS = {
    "node": record_node,
    "pair": record_pair,
    "ordered": record_ordered,
    "replay": record_replay,
    "shared-log": record_shared_log,
}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path, help="a new folder, named after the program's commit")
    parser.add_argument("--only", choices=RECORDINGS, help="make only this recording")
    arguments = parser.parse_args()
    folder = arguments.folder
    if folder.exists():
        parser.error(f"{folder} exists, and a recording is never replaced")

    folder.mkdir()
    for name, record in RECORDINGS.items():
        if arguments.only in (None, name):
            record(folder)


if __name__ == "__main__":
    main()
