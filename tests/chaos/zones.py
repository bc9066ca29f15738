"""The cluster of what-if: nodes in zones, each with a machine and a disk of its own."""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

import machines
from disks import Disk
from nodes import GATEWAY_HTTP, GATEWAY_TCP, GOSSIP, HTTP, TCP, Node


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
            ports = {"tcp": TCP, "http": HTTP, "gossip": GOSSIP}
            if gateway:
                ports |= {"gateway-tcp": GATEWAY_TCP, "gateway-http": GATEWAY_HTTP}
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
