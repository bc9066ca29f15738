"""The cluster of what-if: five nodes in two zones, each with a machine and a disk of its own."""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

import machines
from disks import Disk
from nodes import GOSSIP, HTTP, TCP, Node

ZONES = ["a", "b", "a", "b", "a"]


@dataclass
class Cluster:
    nodes: list[Node]
    disks: list[Disk]

    def zone(self, name: str) -> list[Node]:
        return [node for node, zone in zip(self.nodes, ZONES, strict=True) if zone == name]


@contextmanager
def cluster_in_zones(program: Path, folder: Path, flags: Sequence[str]) -> Iterator[Cluster]:
    with ExitStack() as stack:
        stack.callback(machines.heal)
        hosts = [stack.enter_context(closing(machines.Machine(number + 1))) for number in range(len(ZONES))]
        seeds = [f"-gossip-seed-address={host.address}:{GOSSIP}" for host in hosts]
        cluster = Cluster([], [])
        for number, (host, zone) in enumerate(zip(hosts, ZONES, strict=True), start=1):
            ports = {"tcp": TCP, "http": HTTP, "gossip": GOSSIP}
            addresses = [f"-{name}-address={host.address}:{port}" for name, port in ports.items()]
            identity = [f"-broadcast-address={host.address}", f"-node-id={number}", f"-topology-zone={zone}"]
            command = [*host.prefix, str(program), "nsqd", *addresses, *seeds, *identity, *flags]
            node = Node(f"n{number}", host.address, folder, command)
            disk = Disk(node.data)
            disk.mount()
            stack.callback(disk.image.unlink)
            stack.callback(disk.unmount)
            stack.callback(node.discard)
            node.start()
            cluster.nodes.append(node)
            cluster.disks.append(disk)
        yield cluster
