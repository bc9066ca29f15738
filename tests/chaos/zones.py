"""The cluster of what-if: nodes in zones, each with a machine and a disk of its own."""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

from harness import machines
from harness.cluster import GOSSIP, usual_ports
from harness.disks import Disk
from harness.node import Node


@dataclass
class Cluster:
    # The zone of each node.
    zones: Sequence[str]
    nodes: list[Node]
    disks: list[Disk]

    def zone(self, name: str) -> list[Node]:
        return [node for node, zone in zip(self.nodes, self.zones, strict=True) if zone == name]


@contextmanager
def cluster_in_zones(
    program: Path, folder: Path, zones: Sequence[str], flags: Sequence[str], gateway: bool
) -> Iterator[Cluster]:
    with ExitStack() as stack:
        stack.callback(machines.heal)
        hosts = [stack.enter_context(closing(machines.Machine(number + 1))) for number in range(len(zones))]
        seeds = [f"-gossip-seed-address={host.address}:{GOSSIP}" for host in hosts]
        cluster = Cluster(zones, [], [])
        for number, (host, zone) in enumerate(zip(hosts, zones, strict=True), start=1):
            own = [*seeds, f"-node-id={number}", f"-topology-zone={zone}", *flags]
            node = Node(f"n{number}", folder, [*host.prefix, program, "nsqd"], host.address, usual_ports(gateway), own)
            disk = Disk(node.data)
            disk.mount()
            stack.callback(disk.image.unlink)
            stack.callback(disk.unmount)
            stack.callback(node.discard)
            node.start()
            cluster.nodes.append(node)
            cluster.disks.append(disk)
        yield cluster
