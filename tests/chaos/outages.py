"""Does to a real cluster what `grapevine simulate what-if` does to its model. The times are those of the simulator."""

import signal
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

from harness import machines
from harness.homes import find_home
from harness.node import Node
from zones import Cluster

CUT_SECONDS = 30
POWER_OFF_SECONDS = 30
RESTART_SECONDS = 5
SECONDS_BETWEEN_RESTARTS = 15


@dataclass
class Outage:
    # As the simulator calls it.
    name: str
    # Returns after the outage's last step.
    cause: Callable[[], None]


def lose_node(cluster: Cluster) -> Outage:
    """Loses the node with the most replicas of others. Node ids are random, so a fixed one sometimes has none."""
    node = max(cluster.nodes, key=replicas_for_others)
    return Outage(f"lose-node-{node.host}", partial(lose, [node]))


def replicas_for_others(node: Node) -> int:
    answer = node.get("/replicas")
    return len({chapter["writer"] for chapter in answer["chapters"]} - {answer["node"]})


def lose_home(cluster: Cluster) -> Outage:
    node = find_home(cluster.nodes)
    return Outage(f"lose-node-{node.host}", partial(lose, [node]))


def lose_zone(cluster: Cluster) -> Outage:
    return Outage("lose-zone-b", partial(lose, cluster.zone("b")))


def cut_zone(cluster: Cluster) -> Outage:
    return Outage("cut-zone-b", partial(cut_off, cluster.zone("b")))


def rolling_restart(cluster: Cluster) -> Outage:
    return Outage("rolling-restart", partial(restart_in_turn, cluster.nodes))


def power_cut(cluster: Cluster) -> Outage:
    return Outage("power-cut", partial(cut_power, cluster))


def lose(nodes: Sequence[Node]) -> None:
    # The partition keeps the resets of the closed sockets from the other nodes.
    machines.partition([node.host for node in nodes])
    for node in nodes:
        node.kill()


def cut_off(nodes: Sequence[Node]) -> None:
    machines.partition([node.host for node in nodes])
    time.sleep(CUT_SECONDS)
    machines.heal()


def restart_in_turn(nodes: Sequence[Node]) -> None:
    began = time.monotonic()
    for number, node in enumerate(nodes):
        turn = began + number * SECONDS_BETWEEN_RESTARTS
        sleep_until(turn)
        node.stop()
        sleep_until(turn + RESTART_SECONDS)
        node.start()


def cut_power(cluster: Cluster) -> None:
    began = time.monotonic()
    # No node may outlive another for long enough to react.
    for node in cluster.nodes:
        node.send(signal.SIGKILL)
    for disk in cluster.disks:
        disk.cut_power()
    for node, disk in zip(cluster.nodes, cluster.disks, strict=True):
        node.discard()
        disk.unmount()
        disk.mount()
    sleep_until(began + POWER_OFF_SECONDS)
    for node in cluster.nodes:
        node.start()


def sleep_until(moment: float) -> None:
    time.sleep(max(0, moment - time.monotonic()))
