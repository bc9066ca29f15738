"""Starts servers on free loopback ports, asks them over HTTP, and sums up what their processes cost."""

import http.client
import itertools
import random
import resource
import socket
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

from harness.failures import Failure
from harness.node import Node
from harness.process import Process
from harness.scripts import exit_on_sigterm
from harness.waiting import wait_until
from harness.wire import Access, Refused, get_json

HOST = "127.0.0.1"

# Below the ports that Linux gives to outgoing connections, which could take one before its server does.
PORTS = range(10_000, 20_000)
_ports = itertools.islice(itertools.cycle(PORTS), random.randrange(len(PORTS)), None)

# A server under full load may take this many seconds to answer.
TIMEOUT = 60.0


@dataclass(frozen=True)
class Program:
    """A build of Grapevine, or a stock nsqd."""

    path: Path
    is_stock: bool = False


def prepare_process() -> None:
    """Lets this process open many connections, and stop its servers when it gets SIGTERM."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    exit_on_sigterm()


def free_port() -> int:
    """A port that is free for TCP and for UDP, since gossip needs both."""
    for port in itertools.islice(_ports, len(PORTS)):
        with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
            try:
                tcp.bind((HOST, port))
                udp.bind((HOST, port))
            except OSError:
                continue
        return port
    raise Failure("no port is free")


def free_address() -> str:
    return f"{HOST}:{free_port()}"


def port_of(address: str) -> int:
    return int(address.rpartition(":")[2])


class Http:
    """A connection that is kept alive."""

    def __init__(self, address: str) -> None:
        self.connection = http.client.HTTPConnection(address, timeout=TIMEOUT)

    def close(self) -> None:
        self.connection.close()

    def post(self, path: str, body: bytes = b"") -> bytes:
        self.connection.request("POST", path, body)
        answer = self.connection.getresponse()
        text = answer.read()
        if answer.status != 200:
            raise Failure(f"POST {path}: {answer.status} {text!r}")
        return text


def is_listening(address: str) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port_of(address))) == 0


def publish_in_batches(node: Node, topic: str, bodies: Sequence[bytes]) -> None:
    """Publishes 200 messages at once, on one connection. They must not contain a line feed."""
    with closing(Http(node.http)) as connection:
        for start in range(0, len(bodies), 200):
            connection.post(f"/mpub?topic={topic}", b"\n".join(bodies[start : start + 200]))


def unfinished(node: Node, topic: str) -> int:
    """The number of messages that wait or are in flight."""
    count = 0
    for stats in node.get("/stats", format="json", include_mem="false", topic=topic)["topics"]:
        count += stats["depth"]
        for channel in stats["channels"]:
            count += channel["depth"] + channel["in_flight_count"]
    return count


def is_replicated(node: Node) -> bool:
    """Whether every message has all the replicas that it should have."""
    missing: int = node.get("/replicas")["copies_missing"]
    return missing == 0


def wait_until_replicating(node: Node) -> None:
    """In the first second of a cluster, a node may acknowledge messages alone, which costs much less."""
    node.create("first", "c")
    node.publish("first", "x")
    wait_until("a first message has its replicas", lambda: is_replicated(node))
    node.ask("POST", "/topic/delete", topic="first")


def wait_until_all_listed(nodes: Sequence[Node]) -> None:
    wait_until("all nodes know all", lambda: all(len(listed_ports(node, "/nodes")) == len(nodes) for node in nodes))


def listed_ports(node: Node, path: str) -> set[int]:
    """The TCP ports of the nodes in an answer of the lookup API."""
    try:
        answer = get_json(node.address("lookup-http"), path, timeout=TIMEOUT)
    except Refused:
        # The node does not know the topic yet.
        return set()
    return {producer["tcp_port"] for producer in answer["producers"]}


@contextmanager
def running_process(command: Sequence[str | Path]) -> Iterator[Process]:
    with tempfile.NamedTemporaryFile(prefix="grapevine-bench-") as log:
        process = Process(str(command[0]), command, Path(log.name))
        process.launch()
        try:
            yield process
        finally:
            process.discard()


@contextmanager
def running_node(
    program: Program, flags: Sequence[str] = (), access: Access | None = None, parent: Path | None = None
) -> Iterator[Node]:
    """A node that requires TLS needs `access`. Its data is in a new folder in `parent`, or else in TMPDIR."""
    words: list[str | Path] = [program.path]
    ports = {"tcp": free_port(), "http": free_port()}
    if not program.is_stock:
        words += ["nsqd", "-lookup-tcp-address="]
        ports |= {"gossip": free_port(), "lookup-http": free_port()}
    if access:
        ports["https"] = free_port()
    with tempfile.TemporaryDirectory(prefix="grapevine-bench-", dir=parent) as folder:
        node = Node("nsqd", Path(folder), words, HOST, ports, flags, access or Access(), timeout=TIMEOUT)
        try:
            node.start()
            yield node
        finally:
            node.discard()


@contextmanager
def running_cluster(
    program: Program, size: int, flags: Sequence[str] = (), first_flags: Sequence[str] = ()
) -> Iterator[list[Node]]:
    """Nodes that all know each other. Only the first one gets `first_flags`."""
    with ExitStack() as stack:
        nodes = [stack.enter_context(running_node(program, [*flags, *first_flags]))]
        for node_id in range(1, size):
            own = [f"-gossip-seed-address={nodes[0].gossip}", f"-node-id={node_id}"]
            nodes.append(stack.enter_context(running_node(program, [*flags, *own])))
        if size > 1:
            wait_until_all_listed(nodes)
        if any(flag.startswith("-replicas=") for flag in flags):
            wait_until_replicating(nodes[0])
        yield nodes


def cpu_seconds(processes: Sequence[Process]) -> float:
    return sum(process.cpu_seconds() for process in processes)


def idle_cpu_percent(processes: Sequence[Process], seconds: float) -> list[float]:
    """The share of a core that each process takes while this one sleeps."""
    before = [process.cpu_seconds() for process in processes]
    time.sleep(seconds)
    after = [process.cpu_seconds() for process in processes]
    return [(end - start) / seconds * 100 for start, end in zip(before, after, strict=True)]
