"""The loads that `grapevine bench` puts on servers, and one round of a load."""

import json
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from harness.failures import Failure
from harness.node import Node
from servers import Program, cpu_seconds, running_cluster

# Results by name: those of `grapevine bench -json`, and those that `put_load` adds.
Results = dict[str, float]


@dataclass(frozen=True)
class Load:
    workload: str
    bench_flags: tuple[str, ...] = ()
    # Only for Grapevine's nodes.
    node_flags: tuple[str, ...] = ()
    nodes: int = 1
    channels: int = 1
    # Limits the deliveries for each second of the duration, and with them the time to consume them.
    messages_per_second: int = 2_500_000
    # Where a stock nsqd keeps messages. By default it has 10,000 in memory and the others on disk.
    stock_queue: Literal["default", "memory", "disk"] = "default"

    def messages(self, seconds: float) -> int:
        return max(1, round(self.messages_per_second * seconds))

    def stock_flags(self, seconds: float) -> tuple[str, ...]:
        if self.stock_queue == "default":
            return ()
        # No larger than needed: nsqd allocates each queue at once, and its garbage collector reads all of it.
        size = self.messages(seconds) // self.channels + 1000 if self.stock_queue == "memory" else 0
        return (f"-mem-queue-size={size}",)


BATCHES = Load("batches", stock_queue="memory")
BATCHES_ON_DISK = Load("batches", stock_queue="disk")
FAN_OUT = Load("fan-out", channels=8, stock_queue="memory")
RDY_1 = Load("batches", ("-max-in-flight=1",), messages_per_second=30_000, stock_queue="memory")
SINGLE = Load("single", messages_per_second=250_000, stock_queue="memory")
PIPELINED = Load("pipelined", stock_queue="memory")
HTTP = Load("http", messages_per_second=250_000, stock_queue="memory")
LATENCY = Load("latency")
LATENCY_UNBUFFERED = Load("latency", ("-client-opt=output_buffer_size,-1",))
TOPICS = Load("topics")


def publishers(count: int) -> Load:
    return Load("connections", (f"-connections={count}",))


def large(stock_queue: Literal["memory", "disk"]) -> Load:
    # The limit keeps the backlog at 1 GB for the usual duration, because nsqd may hold all of it in memory.
    return Load("single", ("-size=100000",), messages_per_second=5_000, stock_queue=stock_queue)


def fsync(connections: int) -> Load:
    return Load("connections", (f"-connections={connections}",), node_flags=("-durability=fsync",))


def replicated(workload: str, replicas: int) -> Load:
    return Load(workload, node_flags=(f"-replicas={replicas}",), nodes=3)


def measure(generator: Path, program: Program, load: Load, seconds: float) -> Results:
    """One round on fresh servers: memory that a server has kept would not grow again."""
    flags = load.stock_flags(seconds) if program.is_stock else load.node_flags
    with running_cluster(program, load.nodes, flags) as nodes:
        if len(nodes) > 1 and program.path == generator:
            # Nodes that start together may need a second to open their replication streams.
            wait = [str(generator), "status", "-wait", f"-nsqd-http-address={nodes[0].http}"]
            subprocess.run(wait, check=True, capture_output=True)
        return put_load(generator, nodes, load, seconds)


def put_load(generator: Path, nodes: Sequence[Node], load: Load, seconds: float) -> Results:
    """Runs `generator bench` against the first node.

    Adds that node's most `threads` and its `peak_mb`, and `cluster_cpu_us`: the CPU time of all nodes during the
    whole workload, for each published message.
    """
    command = [
        str(generator),
        "bench",
        "-json",
        "-rounds=1",
        f"-nsqd-http-address={nodes[0].http}",
        f"-only={load.workload}",
        f"-duration={round(seconds * 1000)}ms",
        f"-messages={load.messages(seconds)}",
        f"-channels={load.channels}",
        *load.bench_flags,
    ]
    before = cpu_seconds(nodes)
    output, threads = watch_threads(command, nodes[0])
    spent = cpu_seconds(nodes) - before

    document = json.loads(output)
    if not document["complete"]:
        raise Failure("grapevine bench was stopped")
    results: Results = {figure["figure"]: figure["values"][0] for figure in document["figures"]}
    results["threads"] = threads
    results["peak_mb"] = nodes[0].peak_mb()
    if "publish_count" in results:
        results["cluster_cpu_us"] = spent * 1e6 / results["publish_count"]
    return results


def watch_threads(command: Sequence[str], node: Node) -> tuple[str, int]:
    """Runs a command. Returns its output, and the most threads that the node had meanwhile."""
    threads = 0
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as bench:
        try:
            while True:
                node.check_running()
                threads = max(threads, node.status("Threads"))
                try:
                    # Seldom, because each look takes a core from what is measured.
                    output, errors = bench.communicate(timeout=0.25)
                    break
                except subprocess.TimeoutExpired:
                    continue
        finally:
            bench.kill()
    if bench.returncode != 0:
        raise Failure(f"{' '.join(command)}: {errors.strip()}")
    return output, threads
