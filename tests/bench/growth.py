"""What a job costs in clusters of 3, 10 and 30 nodes. It counts all packets on loopback, so nothing else may use it."""

import json
import random
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

from gateway import subscribe
from harness.node import Node
from harness.waiting import wait_until
from harness.wire import MESSAGE
from servers import Http, cpu_seconds, free_address, running_node, wait_until_all_listed
from settings import Settings
from tables import number, print_head, print_row

SIZES = (3, 10, 30)
JOBS = 100
JOBS_PER_SECOND = 20
JOB_SECONDS = 0.3
IDLE_SECONDS = 3


@dataclass
class Member:
    node: Node
    gateway: str


@dataclass
class Work:
    """What the workers of one measurement share."""

    done: list[None] = field(default_factory=list)
    is_over: threading.Event = field(default_factory=threading.Event)


@contextmanager
def running_members(settings: Settings, size: int) -> Iterator[list[Member]]:
    with ExitStack() as stack:
        members: list[Member] = []
        for node_id in range(size):
            gateway = free_address()
            flags = ["-safety=machine", f"-node-id={node_id}", f"-gateway-tcp-address={gateway}"]
            flags += [f"-gossip-seed-address={member.node.gossip}" for member in members[:1]]
            members.append(Member(stack.enter_context(running_node(settings.grapevine, flags)), gateway))
        wait_until_all_listed([member.node for member in members])
        for member in members:
            member.node.create("t", "c")
        yield members


def work_over_tcp(member: Member, work: Work) -> None:
    with closing(subscribe(member.gateway)) as connection:
        while not work.is_over.is_set():
            frame = connection.frame(0.5)
            if frame and frame[0] == MESSAGE:
                time.sleep(JOB_SECONDS)
                connection.send(f"FIN {frame[1][10:26].decode()}")
                work.done.append(None)


def work_over_http(member: Member, work: Work) -> None:
    # Its last take ends with the cluster.
    with closing(Http(member.node.http)) as connection, suppress(OSError):
        while not work.is_over.is_set():
            for message in json.loads(connection.post("/message/take?topic=t&channel=c&wait=50s"))["messages"]:
                time.sleep(JOB_SECONDS)
                connection.post(f"/message/finish?receipt={message['receipt']}")
                work.done.append(None)


def keepalive_probes() -> int:
    lines = Path("/proc/net/netstat").read_text().splitlines()
    names, values = (line.split() for line in lines if line.startswith("TcpExt:"))
    return int(values[names.index("TCPKeepAlive")])


def packets() -> int:
    """Leaves out TCP's probes and their answers. They come in a burst every 15 s, which the idle time may miss."""
    lines = Path("/proc/net/dev").read_text().splitlines()
    total = next(int(line.split(":")[1].split()[1]) for line in lines if line.strip().startswith("lo:"))
    return total - 2 * keepalive_probes()


def use_during(nodes: Sequence[Node], action: Callable[[], object]) -> tuple[float, float, float]:
    """The seconds, the packets and the CPU seconds of the nodes."""
    began, packets_before, cpu_before = time.monotonic(), packets(), cpu_seconds(nodes)
    action()
    return time.monotonic() - began, packets() - packets_before, cpu_seconds(nodes) - cpu_before


def cost_of_a_job(members: Sequence[Member], worker: Callable[[Member, Work], None], count: int) -> str:
    nodes = [member.node for member in members]
    work = Work()
    for place in range(count):
        threading.Thread(target=worker, args=(members[place % len(members)], work), daemon=True).start()
        time.sleep(0.01)
    with ExitStack() as stack:
        stack.callback(work.is_over.set)
        publishers = [stack.enter_context(closing(Http(node.http))) for node in nodes]
        # Each node begins a chapter, and a batch then draws all credits to one node.
        for publisher in publishers:
            publisher.post("/pub?topic=t", b"job")
        publishers[0].post("/mpub?topic=t", b"job\n" * count)
        wait_until("the first jobs are done", lambda: len(work.done) >= len(nodes) + count)
        work.done.clear()
        time.sleep(1)

        def run_jobs() -> None:
            for publisher in random.Random(1).choices(publishers, k=JOBS):
                publisher.post("/pub?topic=t", b"x" * 200)
                time.sleep(1 / JOBS_PER_SECOND)
            wait_until("the jobs are done", lambda: len(work.done) >= JOBS)

        idle_seconds, idle_packets, idle_cpu = use_during(nodes, lambda: time.sleep(IDLE_SECONDS))
        seconds, all_packets, cpu = use_during(nodes, run_jobs)
    scale = seconds / idle_seconds
    return f"{(all_packets - idle_packets * scale) / JOBS:.0f}; {number((cpu - idle_cpu * scale) * 1000 / JOBS)}"


def growth(settings: Settings) -> None:
    loads = [
        ("30 workers with RDY 1 at the gateways", work_over_tcp, 30),
        ("300 such workers", work_over_tcp, 300),
        ("30 HTTP workers", work_over_http, 30),
    ]
    columns = []
    for size in SIZES:
        with running_members(settings, size) as members:
            column = []
            for _, worker, count in loads:
                wait_until("no worker is left", lambda: members[0].node.channel("t", "c")["client_count"] == 0)
                column.append(cost_of_a_job(members, worker, count))
            columns.append(column)
    print_head("Packets; CPU ms, for each job", *(f"{size} nodes" for size in SIZES))
    for row, (label, _, _) in enumerate(loads):
        print_row(label, *(column[row] for column in columns))
