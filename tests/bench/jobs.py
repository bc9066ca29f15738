"""What publishers and workers of a job queue wait for, beside JetStream and RabbitMQ. `job_load/` makes the load."""

import json
import subprocess
import tempfile
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from credentials import Credentials, make_credentials
from harness.node import Node
from loads import Results
from rabbitmq import start_rabbitmq
from safety import start_jetstream
from servers import HOST, free_address, is_listening, running_node, wait_until_all_listed
from settings import Settings
from tables import in_turn, number, print_head, print_row

SYSTEMS = {
    "machine": "Grapevine, `machine`",
    "jetstream": "JetStream",
    "power": "Grapevine, `power`",
    "production": "Grapevine, `power`, encrypted",
    "rabbitmq": "RabbitMQ",
}


@dataclass(frozen=True)
class Work:
    name: str
    label: str
    rate: int
    topics: int

    def flags(self, settings: Settings, seconds: float) -> list[str]:
        return [f"-rate={self.rate}", f"-topics={settings.scaled(self.topics)}", f"-duration={seconds}s"]


WORKS = [
    Work("one", "2,000 a second, one topic", 2_000, 1),
    Work("many", "2,000 a second, 100 topics", 2_000, 100),
    Work("fast", "10,000 a second, one topic", 10_000, 1),
]


@dataclass(frozen=True)
class Cluster:
    # What tells the load generator how to reach it.
    flags: list[str]
    process_ids: list[int]


def start_grapevine(
    stack: ExitStack, settings: Settings, level: str, credentials: Credentials | None = None, parent: Path | None = None
) -> Cluster:
    """With `credentials`, all traffic is encrypted. The nodes keep their data in `parent`, or else in TMPDIR."""
    gateways = [free_address() for _ in range(3)]
    common = [f"-safety={level}"]
    access = None
    if credentials:
        common += credentials.node_flags()
        access = credentials.access()
    nodes: list[Node] = []
    for gateway in gateways:
        own = f"-gateway-tcp-address={gateway}"
        nodes.append(stack.enter_context(running_node(settings.grapevine, [*common, own], access, parent)))
        common.append(f"-gossip-seed-address={nodes[-1].gossip}")
    wait_until_all_listed(nodes)
    flags = ["-system=nsq", f"-nodes={','.join(gateways)}"]
    if credentials:
        flags += [f"-http={HOST}:{nodes[0].ports['https']}", f"-tls-root-ca-file={credentials.ca}"]
    else:
        flags.append(f"-http={nodes[0].http}")
    return Cluster(flags, [node.pid for node in nodes])


def start(stack: ExitStack, settings: Settings, system: str) -> Cluster:
    if system == "jetstream" and settings.nats:
        servers = start_jetstream(stack, settings.nats, syncs=False)
        for server, address in servers:
            server.wait_until("NATS listens", partial(is_listening, address))
        nodes = [(server.pid, address) for server, address in servers]
    elif system == "rabbitmq" and settings.rabbitmq:
        nodes = start_rabbitmq(stack, settings.rabbitmq)
    elif system == "production":
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        return start_grapevine(stack, settings, "power", make_credentials(settings.grapevine, folder))
    else:
        return start_grapevine(stack, settings, system)
    flags = [f"-system={system}", "-nodes=" + ",".join(address for _, address in nodes)]
    return Cluster(flags, [process_id for process_id, _ in nodes])


def build_generator(folder: Path) -> Path:
    generator = folder / "job_load"
    subprocess.run(["go", "build", "-o", str(generator), "."], cwd=Path(__file__).parent / "job_load", check=True)
    return generator


def put_load(generator: Path, cluster: Cluster, name: str, flags: list[str]) -> Results:
    results: Results = json.loads(subprocess.check_output([str(generator), f"-name={name}", *cluster.flags, *flags]))
    return results


def percentiles(results: Results, event: str) -> str:
    return f"{number(results[event + '_p50'])} / {number(results[event + '_p99'])}"


def measure(settings: Settings, generator: Path, system: str) -> Results:
    """Runs all loads on a fresh cluster, and then a failover. The names of results begin with their load's."""
    runs = {work.name: work.flags(settings, 2 * settings.seconds) for work in WORKS}
    results: Results = {}
    with ExitStack() as stack:
        cluster = start(stack, settings, system)
        runs["crash"] = ["-kill=" + ",".join(map(str, cluster.process_ids))]
        for name, flags in runs.items():
            figures = put_load(generator, cluster, name, flags)
            results |= {f"{name}_{figure}": value for figure, value in figures.items()}
    return results


def jobs(settings: Settings) -> None:
    is_missing = {"jetstream": not settings.nats, "rabbitmq": not settings.rabbitmq}
    systems = [system for system in SYSTEMS if not is_missing.get(system)]
    with tempfile.TemporaryDirectory() as folder:
        generator = build_generator(Path(folder))
        results = in_turn(systems, settings.rounds, partial(measure, settings, generator))
    print_head("Milliseconds, p50 / p99", *(SYSTEMS[system] for system in systems))
    for work in WORKS:
        for label, event in (f"{work.label}: acknowledged", "acknowledged"), ("... at the worker", "delivered"):
            print_row(label, *(percentiles(it, f"{work.name}_{event}") for it in results))
    print_row("`kill -9`, until a worker has the backlog", *(number(it["crash_failover"]) for it in results))
