"""Three nodes of an earlier build have left jobs in every state. This build goes on with each where it was.

Each topic has twelve jobs of each kind. They have passed a compaction and a rolling restart. The name of a job begins
with its kind: `delayed`, `cancelled`, `failed` (twice), `dead`, `returned` (from the dead letters) or `finished`.
"""

import json
import os
import shlex
import subprocess
from collections import Counter
from contextlib import ExitStack

import pytest
from harness import LOOPBACK, wait_until
from support import HERE, builds_with, finish, free_address, running_node, set_policy
from test_data import unpack

# The second topic has a home.
TOPICS = ("spread", "homed")
EACH = 12
FLAGS = ("-safety=power", "-max-bytes-per-file=65536", "-max-defer-timeout=90000h", "-max-req-timeout=90000h")


def command(nodes, *words):
    program = shlex.split(os.environ["NSQD_CMD"])[0]
    addresses = [f"-nsqd-http-address={LOOPBACK}:{node.http_port}" for node in nodes]
    done = subprocess.run([program, *words, *addresses], capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, (words, done.stdout, done.stderr)


def count(nodes, topic, *fields):
    parts = filter(None, (node.topic(topic) for node in nodes))
    return sum(channel[field] for part in parts for channel in part["channels"] for field in fields)


def finish_ready_jobs(node, topic, total=EACH, meanwhile=lambda: None):
    """Finishes so many jobs. Returns how many of each kind came with each attempt."""
    attempts = {}

    def has_all():
        meanwhile()
        messages = node.must("/message/take", topic=topic, channel="c", count=100, wait="1s").json()["messages"]
        attempts.update({json.loads(message["body"])["name"]: message["attempts"] for message in messages})
        finish(node, [message["receipt"] for message in messages])
        return len(attempts) >= total

    wait_until(has_all, 60, what=f"{total} jobs of {topic}")
    return Counter((name.split("-")[0], attempt) for name, attempt in attempts.items())


@pytest.mark.parametrize("end", ["stopped", "killed"])
@pytest.mark.parametrize("build", builds_with("jobs-stopped.tar.gz"))
def test_each_job_keeps_its_state(build, end, tmp_path):
    unpack(HERE / build / f"jobs-{end}.tar.gz", tmp_path)
    addresses = [free_address() for _ in range(3)]
    seeds = [f"-gossip-seed-address={address}" for address in addresses]
    with ExitStack() as stack:
        nodes = [
            stack.enter_context(running_node(*FLAGS, *seeds, gossip=address, data_path=tmp_path / str(place)))
            for place, address in enumerate(addresses)
        ]
        wait_until(lambda: all(node.get("/health/ready").status == 200 for node in nodes), 60, what="all are ready")
        # All jobs are older than their `message_ttl` by now. One operator removes it in time, and one does not.
        if end == "stopped":
            remove_ttl(nodes)
        for topic in TOPICS:
            wait_until(lambda t=topic: count(nodes, t, "deferred_count") == 2 * EACH, 60, what="the jobs that wait")
            (check_jobs if end == "stopped" else check_expired_jobs)(nodes, topic)
            wait_until(lambda t=topic: count(nodes, t, "depth", "in_flight_count") == 0, 30, what="no other is ready")
            assert count(nodes, topic, "deferred_count") == EACH


def remove_ttl(nodes):
    set_policy(nodes[0], nodes[0].get("/config/policy").body.decode().replace('message_ttl = "10m"', ""))
    wait_until(lambda: all(b"message_ttl" not in node.get("/config/policy").body for node in nodes), 30, what="all")


def check_expired_jobs(nodes, topic):
    """None is lost: the failed and the returned jobs become dead letters."""
    command(nodes, "retry", "-yes", f"{topic}/c")
    came = finish_ready_jobs(nodes[0], topic, 3 * EACH, lambda: command(nodes, "dead", "return", "-yes", f"{topic}/c"))
    assert came == {("returned", 1): EACH, ("failed", 1): EACH, ("dead", 1): EACH}


def check_jobs(nodes, topic):
    assert finish_ready_jobs(nodes[0], topic) == {("returned", 1): EACH}
    command(nodes, "retry", "-yes", f"{topic}/c")
    assert finish_ready_jobs(nodes[0], topic) == {("failed", 3): EACH}
    command(nodes, "dead", "return", "-yes", f"{topic}/c")
    assert finish_ready_jobs(nodes[0], topic) == {("dead", 1): EACH}
