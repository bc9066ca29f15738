"""The machines of `fleet`, each with a name, a loopback address and a node that has deploy/fleet.toml."""

import random
import subprocess
import tomllib
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from harness.node import Node
from harness.waiting import wait_for

CONFIG = Path(__file__).resolve().parents[2] / "deploy/fleet.toml"
SETTINGS = tomllib.loads(CONFIG.read_text())

# The DNS name that leads to running nodes. It serves as the seed, and as the lookup address of consumers.
FLEET_NAME: str = SETTINGS["gossip_seed_addresses"][0].partition(":")[0]
# How many of them it lists.
LISTED = 4

PORTS = {"tcp": 4150, "http": 4151, "lookup-tcp": 4160, "lookup-http": 4161, "gossip": 4162}

# Runs the words after the first one on a machine with that host name.
WITH_HOST_NAME = ["unshare", "--uts", "sh", "-c", 'hostname "$0" && exec "$@"']

# Seconds for an answer. All machines share a few cores.
TIMEOUT = 30.0


def address_of(number: int) -> str:
    return f"127.1.{number // 250}.{number % 250 + 1}"


class Machines:
    """Creating this replaces /etc/hosts, so the process must have mounts of its own."""

    def __init__(self, program: Path, folder: Path, count: int, flags: Sequence[str], draw: random.Random) -> None:
        """`count` machines can be started in all."""
        self.program = program
        self.folder = folder
        self.flags = flags
        self.draw = draw
        self.all: list[Node] = []
        self.ever_ready: list[Node] = []
        # The machines that are ready, and that nobody has begun to remove.
        self.in_service: list[Node] = []
        self.hosts = folder / "hosts"
        names = "".join(f"{address_of(number)} m{number}\n" for number in range(count))
        first_listed = [address_of(number) for number in range(LISTED)]
        self.hosts.write_text(f"{self._records(first_listed)}127.0.0.1 localhost\n{names}")
        subprocess.run(["mount", "--bind", self.hosts, "/etc/hosts"], check=True)

    def launch(self, count: int) -> list[Node]:
        """Starts new machines, and waits for nothing."""
        nodes = []
        for _ in range(count):
            number = len(self.all)
            name = f"m{number}"
            program = [*WITH_HOST_NAME, name, str(self.program), "nsqd"]
            flags = [f"-config={CONFIG}", *self.flags]
            node = Node(name, self.folder, program, address_of(number), PORTS, flags, timeout=TIMEOUT)
            # Without this flag, a node announces its host name.
            node.set_flag("-broadcast-address")
            self.all.append(node)
            node.launch()
            nodes.append(node)
        return nodes

    def put_in_service(self, nodes: Sequence[Node]) -> None:
        for node in nodes:
            node.tell("GET", "/health/ready")
            self.ever_ready.append(node)
            self.in_service.append(node)

    def take_out_of_service(self, nodes: Sequence[Node]) -> None:
        self.in_service = [node for node in self.in_service if node not in nodes]

    def update_dns(self) -> None:
        """Lets the fleet's name lead to some of the machines in service."""
        listed = [node.host for node in self.draw.sample(self.in_service, LISTED)]
        # A mount cannot follow a rename. The records keep their length, so that a reader finds all other names.
        with self.hosts.open("r+") as file:
            file.write(self._records(listed))

    @staticmethod
    def _records(addresses: Sequence[str]) -> str:
        return "".join(f"{address:15} {FLEET_NAME}\n" for address in addresses)

    def wait_until_agreed(self, topic: str) -> None:
        """Waits until `/lookup` lists exactly the machines in service, at each of them."""
        names = {node.name for node in self.in_service}

        def obstacle(node: Node) -> str | None:
            listed = {it["broadcast_address"] for it in node.get("/lookup", topic=topic)["producers"]}
            return None if listed == names else f"it is wrong about {', '.join(sorted(listed ^ names))}"

        for node in self.in_service:
            wait_for(f"{node.name} lists the fleet", partial(obstacle, node))

    def discard(self) -> None:
        for node in self.all:
            node.discard()
