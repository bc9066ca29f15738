"""This build opens the data directories of earlier ones, and finds everything in them."""

import json
import subprocess
import time
from pathlib import Path

import pytest
from harness import consumer, wait_until
from support import (
    COUNT,
    FINISHED,
    HERE,
    KEYS,
    LOGGED_NUMBERS,
    LOGGED_TOPICS,
    ORDERED_BODIES,
    PAIR_FLAGS,
    REPLAY_COUNT,
    REPLAY_DONE,
    builds_with,
    count_dead_letters,
    finish,
    logged_body,
    running_node,
    running_pair,
    take_ordered,
)


def unpack(archive, folder):
    subprocess.run(["tar", "--no-same-owner", "-xzf", archive, "-C", folder], check=True)


def deferred_or_due(stats):
    """Deferred messages become due as a recording ages, so both kinds count."""
    return stats["deferred_count"] + stats["depth"]


@pytest.mark.parametrize("build", builds_with("data.tar.gz"))
def test_stopped_node(build, tmp_path):
    expected = json.loads((HERE / build / "expected.json").read_text())
    unpack(HERE / build / "data.tar.gz", tmp_path)
    with running_node(data_path=tmp_path / "data") as node:
        topics = {stats["topic_name"]: stats for stats in node.stats()["topics"]}
        assert set(topics) == set(expected)

        for topic, channels in expected.items():
            is_paused = channels.pop("paused", False)
            assert topics[topic]["paused"] == is_paused, topic
            if is_paused:
                node.must("/topic/unpause", topic=topic)

            found = {stats["channel_name"]: stats for stats in topics[topic]["channels"]}
            for channel, contents in channels.items():
                if channel == "None":
                    # The topic had no channel, so its first one gets the backlog.
                    check_messages(node, topic, "first", contents)
                else:
                    check_channel(node, topic, found[channel], contents)


def check_channel(node, topic, stats, expected):
    channel = stats["channel_name"]
    assert stats["paused"] == expected.get("paused", False), (topic, channel)
    if stats["paused"]:
        node.must("/channel/unpause", topic=topic, channel=channel)

    if "deferred" in expected:
        assert deferred_or_due(stats) == expected["deferred"], (topic, channel)
    else:
        check_messages(node, topic, channel, expected)


def check_messages(node, topic, channel, expected):
    wanted = expected["sizes"] if "sizes" in expected else expected["left"]
    with consumer(node, topic, channel, 2500, msg_timeout=60000) as conn:
        messages = conn.read_messages(len(wanted), timeout=20)

    if "sizes" in expected:
        found = [len(message.body) for message in messages]
    else:
        found = [int(message.body.rstrip(b".").split(b"-")[1]) for message in messages]
    assert sorted(found) == sorted(wanted), (topic, channel)
    assert min(message.attempts for message in messages) > expected.get("attempts_at_least", 0), (topic, channel)


@pytest.mark.parametrize("build", builds_with("pair.tar.gz"))
def test_killed_nodes_with_replicas(build, tmp_path):
    """Messages may come twice, but none may be missing."""
    expected = json.loads((HERE / build / "pair.json").read_text())
    unpack(HERE / build / "pair.tar.gz", tmp_path)
    with running_pair(*PAIR_FLAGS, data_paths=(tmp_path / "a", tmp_path / "b")) as nodes:
        time.sleep(5)  # Which node serves a message is settled only after -takeover-after.
        for topic, count in expected["deferred"].items():
            parts = filter(None, (node.topic(topic) for node in nodes))
            assert sum(deferred_or_due(stats) for part in parts for stats in part["channels"]) == count, topic
        assert sum(count_dead_letters(node) for node in nodes) >= expected["dead"]

        for node in nodes:
            node.post("/channel/unpause", topic="stopped", channel="c")
        for topic, channels in expected["read"].items():
            for channel, (first, end) in channels.items():
                assert not undelivered(nodes, topic, channel, range(first, end)), (topic, channel)


def undelivered(nodes, topic, channel, numbers):
    """The numbers that neither node delivers within 30 seconds."""
    missing, deadline = set(numbers), time.monotonic() + 30
    first, second = (consumer(node, topic, channel, 2500, msg_timeout=60000) for node in nodes)
    with first, second:
        while missing and time.monotonic() < deadline:
            missing -= {int(message.body) for message in first.drain(0.3) + second.drain(0.3)}
    return missing


@pytest.mark.parametrize("build", builds_with("ordered.tar.gz"))
def test_killed_node_with_order_and_ids(build, tmp_path):
    """A repeated publish is not stored, and each key goes on with its oldest unfinished message."""
    unpack(HERE / build / "ordered.tar.gz", tmp_path)
    delivered = []
    with running_node(data_path=tmp_path / "data") as node:
        wait_until(lambda: node.get("/health/ready").status == 200, 30, what="the node is ready")
        node.must("/mpub", ORDERED_BODIES, topic="t")

        taken = wait_until(lambda: take_ordered(node), 20, what="the first messages")
        while taken:
            assert len({body["k"] for body in taken.values()}) == len(taken), "two messages of one key at a time"
            delivered += [body["n"] for body in taken.values()]
            finish(node, taken)
            taken = take_ordered(node)

    for key in range(KEYS):
        assert [n for n in delivered if n % KEYS == key] == list(range(FINISHED + key, COUNT, KEYS))


@pytest.mark.parametrize("build", builds_with("replay.tar.gz"))
def test_replay_goes_on(build, tmp_path):
    unpack(HERE / build / "replay.tar.gz", tmp_path)
    with running_node(data_path=tmp_path / "data") as node:
        topic = "retained"
        with consumer(node, topic, "c", 2500) as conn:
            left = [int(conn.read_message(timeout=30).body) for _ in range(REPLAY_COUNT - REPLAY_DONE)]
            assert left == list(range(REPLAY_DONE, REPLAY_COUNT))
            node.must("/pub", "new", topic=topic)
            assert conn.read_message(timeout=30).body == b"new"


@pytest.mark.parametrize("build", builds_with("shared-log.tar.gz"))
def test_power_failure_with_shared_log(build: str, tmp_path: Path) -> None:
    """The segments lack the acknowledged messages, and the journals lack that message 0 is finished."""
    unpack(HERE / build / "shared-log.tar.gz", tmp_path)
    with running_node("-durability=fsync", data_path=tmp_path / "data") as node:
        for topic in LOGGED_TOPICS:
            with consumer(node, topic, "c", 2500, msg_timeout=60000) as conn:
                messages = conn.read_messages(len(LOGGED_NUMBERS), timeout=20)
            expected = [logged_body(topic, number) for number in LOGGED_NUMBERS]
            assert sorted(message.body for message in messages) == expected, topic
