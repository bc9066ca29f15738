"""What replicas cost, and what idle replicated topics cost."""

import time
from contextlib import closing
from functools import partial

import loads
from harness.node import Node
from harness.waiting import wait_until
from loads import Results
from servers import Http, idle_cpu_percent, is_replicated, running_cluster
from settings import Settings
from tables import in_turn, number, print_head, print_row, ratio

LABELS = {
    "batches": "batches of 200, published and consumed: CPU us/message",
    "pipelined": "100 PUBs in flight: CPU us/message",
    "single": "one PUB at a time: CPU us/message",
}


def replicas(settings: Settings) -> None:
    measure = partial(loads.measure, settings.grapevine.path, settings.grapevine, seconds=settings.seconds)
    print_head("Workload", "`-replicas=1`", "`-replicas=2`", "Ratio")
    for workload, label in LABELS.items():
        pair = [loads.replicated(workload, 1), loads.replicated(workload, 2)]
        one, two = (results["cluster_cpu_us"] for results in in_turn(pair, settings.rounds, measure))
        print_row(label, number(one), number(two), ratio(two, one))


def make_idle_topics(node: Node, count: int) -> None:
    """Each topic gets a message, because an empty one has nothing to replicate."""
    with closing(Http(node.http)) as connection:
        for index in range(count):
            connection.post(f"/topic/create?topic=idle{index}")
            connection.post(f"/channel/create?topic=idle{index}&channel=c")
            connection.post(f"/pub?topic=idle{index}", b"x" * 200)


def idle_topics(settings: Settings) -> None:
    count = settings.scaled(10_000)
    load = loads.replicated("single", 2)

    def publish(nodes: list[Node]) -> Results:
        return loads.put_load(settings.grapevine.path, nodes, load, settings.seconds)

    with (
        running_cluster(settings.grapevine, load.nodes, load.node_flags) as empty,
        running_cluster(settings.grapevine, load.nodes, load.node_flags) as full,
    ):
        make_idle_topics(full[0], count)
        wait_until("the idle topics have their replicas", partial(is_replicated, full[0]), pause=1)
        # Until the new topics are synced, and gossip has spread them.
        time.sleep(5 * settings.seconds)
        idle_empty, idle_full = idle_cpu_percent([empty[0], full[0]], 5 * settings.seconds)
        memory_empty = empty[0].resident_mb()
        memory_full = full[0].resident_mb()
        alone, beside = (results["cluster_cpu_us"] for results in in_turn([empty, full], settings.rounds, publish))

    print_head("`-replicas=2`", "No other topic", f"{count:,} idle topics", "Ratio")
    print_row("idle node: CPU %", number(idle_empty), number(idle_full), "")
    print_row("... resident memory, MB", number(memory_empty), number(memory_full), "")
    print_row("one PUB at a time: CPU us/message", number(alone), number(beside), ratio(beside, alone))
