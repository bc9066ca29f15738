"""A cluster in which each node has a loopback address of its own."""

import random
import socket
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from harness.failures import Failure
from harness.node import Node

# Each node has a loopback address of its own, so no other test takes its ports while it is down. They are below those
# that Linux gives to outgoing connections.
TCP, HTTP, GATEWAY_TCP, GATEWAY_HTTP, GOSSIP = 24150, 24151, 24155, 24156, 24162


def usual_ports(gateway: bool) -> dict[str, int]:
    ports = {"tcp": TCP, "http": HTTP, "gossip": GOSSIP}
    if gateway:
        ports |= {"gateway-tcp": GATEWAY_TCP, "gateway-http": GATEWAY_HTTP}
    return ports


def create_queues(nodes: Sequence[Node], queues: Sequence[tuple[str, str]]) -> None:
    for node in nodes:
        for topic, channel in queues:
            node.tell("POST", f"/topic/create?topic={topic}")
            node.tell("POST", f"/channel/create?topic={topic}&channel={channel}")


def has_flag(program: Path, command: str, flag: str) -> bool:
    usage = subprocess.run([program, command, "-help"], capture_output=True, text=True, check=False)
    return flag in (usage.stdout + usage.stderr).split()


def scrub_flags(program: Path) -> list[str]:
    """Makes the scrub come by often, if this build has one."""
    return ["-scrub-interval=1s"] if has_flag(program, "nsqd", "-scrub-interval") else []


@contextmanager
def own_network() -> Iterator[str]:
    """The first three numbers of loopback addresses. A bound socket keeps other runs away from them."""
    draw = random.SystemRandom()
    for _ in range(100):
        network = f"127.{draw.randrange(64, 255)}.{draw.randrange(256)}"
        with socket.socket() as claim:
            try:
                claim.bind((f"{network}.254", TCP))
            except OSError:
                continue
            yield network
            return
    raise Failure("no loopback address is free")


@contextmanager
def running_cluster(
    program: Path,
    folder: Path,
    flags: Sequence[Sequence[str]],
    gateway: bool,
    spares: int = 0,
    prepare: Callable[[Node], None] = lambda _node: None,
) -> Iterator[list[Node]]:
    """One node for each list of flags. The last `spares` of them are not started, and are no seeds.

    `prepare` gets each node before its first start.
    """
    with own_network() as network, ExitStack() as stack:
        hosts = [f"{network}.{number + 1}" for number in range(len(flags))]
        common = ["-cluster-name=chaos", "-lookup-http-address=", "-lookup-tcp-address="]
        started = hosts[: len(hosts) - spares]
        common += [*scrub_flags(program), *(f"-gossip-seed-address={host}:{GOSSIP}" for host in started)]
        nodes = []
        for number, (host, own) in enumerate(zip(hosts, flags, strict=True), start=1):
            all_flags = [*common, f"-node-id={number}", *own]
            node = Node(f"n{number}", folder, [program, "nsqd"], host, usual_ports(gateway), all_flags)
            nodes.append(node)
            prepare(node)
            stack.callback(node.discard)
            if host in started:
                node.start()
        yield nodes
