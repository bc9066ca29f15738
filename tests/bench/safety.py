"""Three nodes with `-safety`, beside three servers of NATS JetStream that make the same promise."""

import json
import subprocess
import tempfile
import time
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import loads
from harness.process import Process
from harness.waiting import wait_until
from loads import Load, Results
from servers import cpu_seconds, free_address, running_process
from settings import Settings
from tables import in_turn, number, print_head, print_row


@dataclass(frozen=True)
class Work:
    label: str
    workload: str
    connections: int
    # The words of `nats bench js pub`, and a number of messages that takes it some seconds. None: it has no equal.
    nats: tuple[str, int] | None


WORKS = [
    Work("one at a time", "connections", 1, ("sync", 3000)),
    Work("64 connections", "connections", 64, ("sync", 12800)),
    Work("100 in flight", "pipelined", 1, ("async --batch=100", 20000)),
    Work("batches of 200, also consumed", "batches", 2, None),
]


def start_jetstream(stack: ExitStack, programs: Path, syncs: bool) -> list[tuple[Process, str]]:
    """The servers, each with its address for clients."""
    data = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    routes = [free_address() for _ in range(3)]
    servers = []
    for index, route in enumerate(routes):
        address = free_address()
        config = {
            "server_name": str(index),
            "listen": address,
            "jetstream": {"store_dir": str(data / str(index)), **({"sync_interval": "always"} if syncs else {})},
            "cluster": {"name": "bench", "listen": route, "routes": [f"nats://{other}" for other in routes]},
        }
        file = data / f"{index}.conf"
        file.write_text(json.dumps(config))
        server = stack.enter_context(running_process([programs / "nats-server", "-c", file]))
        servers.append((server, address))
    return servers


def jetstream(programs: Path, level: str, work: Work) -> Results:
    assert work.nats is not None
    words, count = work.nats
    with ExitStack() as stack:
        servers = start_jetstream(stack, programs, syncs=level == "power")

        def nats(index: int, line: str) -> subprocess.CompletedProcess[str]:
            command = [str(programs / "nats"), "-s", f"nats://{servers[index][1]}", *line.split()]
            return subprocess.run(command, capture_output=True, text=True, check=False)

        common = "bench --size=200B --no-progress"
        create = f"bench js pub sync {common} --create --replicas=3 --msgs=10"
        wait_until("JetStream has the stream", lambda: nats(0, create).returncode == 0, pause=1)
        # Publishing at the leader spares JetStream a hop.
        leader = int(json.loads(nats(0, "stream info benchstream --json").stdout)["cluster"]["leader"])
        processes = [server for server, _ in servers]
        cpu_before = cpu_seconds(processes)
        began = time.monotonic()
        nats(leader, f"bench js pub {words} {common} --clients={work.connections} --msgs={count}").check_returncode()
        rate = count / (time.monotonic() - began)
        cpu = cpu_seconds(processes) - cpu_before
        return {"cluster_cpu_us": cpu * 1e6 / count, "publish_rate": rate}


def measure(settings: Settings, level: str, work: Work, programs_of_nats: Path | None) -> Results:
    if programs_of_nats:
        return jetstream(programs_of_nats, level, work)
    load = Load(work.workload, (f"-connections={work.connections}",), node_flags=(f"-safety={level}",), nodes=3)
    return loads.measure(settings.grapevine.path, settings.grapevine, load, settings.seconds)


def safety(settings: Settings) -> None:
    print_head("Workload", "JetStream: CPU us/message", "messages/s", "Grapevine: CPU us/message", "messages/s")
    for level in "machine", "power":
        for work in WORKS:
            sides = [settings.nats, None] if settings.nats and work.nats else [None]
            results = in_turn(sides, settings.rounds, partial(measure, settings, level, work))
            cells = [number(one[name]) for one in results for name in ("cluster_cpu_us", "publish_rate")]
            print_row(f"`{level}`, {work.label}", *["-"] * (4 - len(cells)), *cells)
