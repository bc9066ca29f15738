"""The machines, publishers and consumers of one situation of `waits`, and its ledger."""

from __future__ import annotations

import argparse
import ctypes
import json
import os
import signal
import socket
import struct
import subprocess
import threading
import time
import urllib.request
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

TOPIC = "events"
EVENT_AT = 20.0  # go-nsq ignores lost connections for up to 18 s after its start
PUBLISH_UNTIL = 110.0
END_AT = 200.0
CLONE_NEWNET = 0x40000000
CONSUMERS = Path(__file__).resolve().parent / "clients" / "defaults"
T = TypeVar("T")
# Makes a consumer's command line of a topic, a channel and lookup addresses.
Command = Callable[[str, str, list[str]], list[str]]
now = time.monotonic


@dataclass
class Row:
    """What some channels saw in one situation on one system."""

    situation: str
    system: str
    channels: str
    owed: int
    missed: int
    twice: int
    waiting_at_end: int
    wait: float
    late: float
    conns: int


@dataclass
class Channel:
    """A channel, its consumers, and when each body first came."""

    name: str
    topic: str
    row: str
    owed_from: float | None  # None until a new channel exists
    processes: list[subprocess.Popen[bytes]] = field(default_factory=list)
    first: dict[str, float] = field(default_factory=dict)
    deliveries: Counter[str] = field(default_factory=Counter)
    left: set[str] = field(default_factory=set)


def in_own_namespaces() -> list[str]:
    """The start of a command that can make a `World`. All its processes end with it."""
    as_root = ["--map-root-user"] if os.getuid() else []
    return ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", *as_root]


def ip(commands: list[str], *where: str) -> None:
    subprocess.run([*where, "ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


def read_frame(connection: socket.socket) -> tuple[int, bytes]:
    def read(count: int) -> bytes:
        data = b""
        while len(data) < count:
            if not (more := connection.recv(count - len(data))):
                raise ConnectionError("closed")
            data += more
        return data

    size, kind = struct.unpack(">Ii", read(8))
    return kind, read(size - 4)


class World:
    """The machines of one situation: nodes n1 and up, a spare one, l1 and l2 for NSQ, and `app` for the consumers."""

    def __init__(self, options: argparse.Namespace, system: str, count: int, folder: Path) -> None:
        self.options, self.system, self.folder = options, system, folder
        self.nodes = [f"n{number}" for number in range(1, count + 1)]
        self.spare = f"n{count + 1}"
        self.lookups = ["l1", "l2"] if system == "NSQ" else self.nodes[:2]
        self.machines = [*self.nodes, self.spare, "app", *(self.lookups if system == "NSQ" else [])]
        self.servers: dict[str, subprocess.Popen[bytes]] = {}
        self.flags: list[str] = []
        self.publishing: dict[tuple[str, str], threading.Event] = {}
        self.ledger: dict[str, tuple[str, str, float]] = {}  # body: topic, node, time of the OK
        self.outages: list[tuple[str, float, float]] = []  # node, from, until
        self.channels: dict[str, Channel] = {}
        self.began = now()
        self.wire()

    # The network

    def address(self, machine: str) -> str:
        return f"10.9.0.{self.machines.index(machine) + 1}"

    def mac(self, machine: str) -> str:
        return f"02:00:00:00:00:{self.machines.index(machine) + 1:02x}"

    def enter(self, machine: str) -> list[str]:
        return ["nsenter", f"--net=/run/netns/{machine}"]

    def wire(self) -> None:
        hosts = self.folder / "hosts"
        hosts.write_text("127.0.0.1 localhost\n" + "".join(f"{self.address(it)} {it}\n" for it in self.machines))
        subprocess.run(["mount", "-t", "tmpfs", "tmpfs", "/run"], check=True)
        subprocess.run(["mount", "--bind", str(hosts), "/etc/hosts"], check=True)
        commands = ["link add switch type bridge", "link set switch up"]
        for it in self.machines:
            commands += [
                f"netns add {it}",
                f"link add to-{it} type veth peer name eth0 address {self.mac(it)} netns {it}",
                f"link set to-{it} master switch up",
            ]
        ip(commands)
        for it in self.machines:
            # Fixed neighbours keep the kernel's shared ARP table small, and let `cut` drop packets silently.
            ip(
                [
                    "link set lo up",
                    f"addr add {self.address(it)}/24 dev eth0",
                    "link set eth0 up",
                    *(self.neighbour(other, self.mac(other)) for other in self.machines if other != it),
                ],
                *self.enter(it),
            )

    def neighbour(self, machine: str, mac: str) -> str:
        return f"neigh replace {self.address(machine)} lladdr {mac} dev eth0 nud permanent"

    def cut(self, some: list[str], others: list[str], heal: bool = False) -> None:
        for here, there in (some, others), (others, some):
            for it in here:
                ip(
                    [self.neighbour(other, self.mac(other) if heal else "02:00:00:00:ff:ff") for other in there],
                    *self.enter(it),
                )

    def on(self, machine: str, work: Callable[[], T]) -> T:
        """Does some work in a thread that is in a machine's network. Sockets stay there."""

        def inside() -> T:
            with open(f"/run/netns/{machine}") as namespace:
                if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), CLONE_NEWNET):
                    raise RuntimeError(f"setns: {os.strerror(ctypes.get_errno())}")
            return work()

        with ThreadPoolExecutor(1) as thread:
            return thread.submit(inside).result()

    def get(self, machine: str, port: int, path: str) -> Any:
        """The answer of a server on its own machine, or None."""
        try:
            opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            text = self.on(machine, lambda: opener.open(f"http://127.0.0.1:{port}{path}", timeout=5).read().decode())
            return json.loads(text) if text.startswith("{") else text
        except OSError:
            return None

    # Servers

    def spawn(self, machine: str, command: list[str], log: str, output: int | None = None) -> subprocess.Popen[bytes]:
        named = ["unshare", "--uts", "sh", "-c", 'hostname "$0" && exec "$@"', machine]
        environment = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
        with open(self.folder / f"{log}.log", "ab") as file:
            return subprocess.Popen(
                [*self.enter(machine), *named, *command],
                stdin=subprocess.DEVNULL,
                stdout=output or file,
                stderr=file,
                cwd=self.folder,
                env=environment,
                start_new_session=True,
            )

    def start(self, *machines: str) -> None:
        for it in machines:
            (self.folder / it).mkdir(exist_ok=True)
            if it.startswith("l"):
                command = [f"{self.options.nsq}/nsqlookupd"]
            elif self.system == "NSQ":
                command = [
                    f"{self.options.nsq}/nsqd",
                    f"-data-path={it}",
                    "-lookupd-tcp-address=l1:4160",
                    "-lookupd-tcp-address=l2:4160",
                ]
            else:
                command = [
                    self.options.grapevine,
                    "nsqd",
                    f"-data-path={it}",
                    f"-gossip-seed-address={'n2' if it != 'n2' else 'n1'}",
                    *self.flags,
                ]
            self.servers[it] = self.spawn(it, command, it)
        for it in machines:
            self.until(partial(self.is_up, it), f"{it} does not start")

    def is_up(self, machine: str) -> bool:
        return bool(self.get(machine, 4161 if machine.startswith("l") else 4151, "/ping") == "OK")

    def stop(self, machine: str, how: signal.Signals = signal.SIGTERM) -> None:
        server = self.servers.pop(machine)
        server.send_signal(how)
        server.wait(80)

    def restart(self, node: str, how: signal.Signals, pause: float) -> None:
        stopped = now()
        self.stop(node, how)
        time.sleep(pause)
        self.start(node)
        self.outages.append((node, stopped, now()))

    def boot(self) -> None:
        if self.system == "NSQ":
            self.start(*self.lookups)
        self.start(*self.nodes)
        self.until_listed("/nodes", len(self.nodes))

    def until(self, is_so: Callable[[], object], failure: str) -> None:
        deadline = now() + 45
        while not is_so():
            if now() > deadline:
                raise RuntimeError(failure)
            time.sleep(0.2)

    def until_listed(self, path: str, count: int) -> None:
        def lists_all(machine: str) -> bool:
            return len((self.get(machine, 4161, path) or {}).get("producers", [])) >= count

        for it in self.lookups:
            self.until(partial(lists_all, it), f"{it} lacks nodes in {path}")

    def at(self, seconds: float) -> None:
        time.sleep(max(0.0, self.began + seconds - now()))

    # Publishers

    def publish(self, *nodes: str, topic: str = TOPIC) -> None:
        for it in nodes:
            self.publishing[it, topic] = is_over = threading.Event()
            threading.Thread(target=self.publisher, args=(it, topic, is_over), daemon=True).start()

    def silence(self, *nodes: str) -> None:
        for (node, _), is_over in self.publishing.items():
            if node in nodes:
                is_over.set()

    def connect(self, node: str) -> socket.socket:
        connection = self.on(node, lambda: socket.create_connection(("127.0.0.1", 4150), 15))
        connection.sendall(b"  V2")
        return connection

    def publisher(self, node: str, topic: str, is_over: threading.Event) -> None:
        connection, number = None, 0
        while not is_over.is_set():
            number += 1
            body = f"{topic}-{node}-{number}"
            try:
                connection = connection or self.connect(node)
                connection.sendall(f"PUB {topic}\n".encode() + struct.pack(">I", len(body)) + body.encode())
                while (answer := read_frame(connection)) == (0, b"_heartbeat_"):
                    connection.sendall(b"NOP\n")
                if answer == (0, b"OK"):
                    self.ledger[body] = topic, node, now()
            except OSError:
                connection = None
            is_over.wait(1)

    # Consumers

    def commands(self, max_in_flight: int) -> dict[str, Command]:
        """The consumer of each channel. Only nsq_tail takes `max_in_flight`; the libraries keep their defaults."""

        def nsq_tail(topic: str, channel: str, lookups: list[str]) -> list[str]:
            flags = [f"-topic={topic}", f"-channel={channel}", f"-max-in-flight={max_in_flight}"]
            return [f"{self.options.nsq}/nsq_tail", *flags, *(f"-lookupd-http-address={it}" for it in lookups)]

        def library(*program: str) -> Command:
            return lambda topic, channel, lookups: [*program, topic, channel, *lookups]

        installed = self.options.libraries
        return {
            "nsq_tail": nsq_tail,
            "go-nsq": library(self.options.go_consumer),
            "pynsq": library(f"{installed}/venv/bin/python", str(CONSUMERS / "consumer.py")),
            "nsqjs": library("env", f"NODE_PATH={installed}/js/node_modules", "node", str(CONSUMERS / "consumer.cjs")),
        }

    def lookup_addresses(self, machines: list[str]) -> list[str]:
        return [f"{it}:4161" for it in machines]

    def consume(
        self, new: bool = False, count: int | None = None, max_in_flight: int = 200, topic: str = TOPIC
    ) -> None:
        """Starts the consumers of the usual channels, or those of a new service: all of them, or the first `count`."""
        for name, command in list(self.commands(max_in_flight).items())[:count]:
            name = f"new-{name}" if new else name
            channel = self.channels.setdefault(
                f"{topic}/{name}", Channel(name, topic, "new" if new else "", None if new else 0.0)
            )
            process = self.spawn(
                "app", command(topic, name, self.lookup_addresses(self.lookups)), name, subprocess.PIPE
            )
            channel.processes.append(process)
            threading.Thread(target=self.reader, args=(channel, process), daemon=True).start()
        if new:
            threading.Thread(target=self.watch_new_channels, daemon=True).start()

    def reader(self, channel: Channel, process: subprocess.Popen[bytes]) -> None:
        assert process.stdout
        for line in process.stdout:
            body = line.decode().strip()
            channel.first.setdefault(body, now())
            channel.deliveries[body] += 1

    def watch_new_channels(self) -> None:
        while unseen := [it for it in list(self.channels.values()) if it.owed_from is None]:
            existing = {pair for node in list(self.servers) for pair in self.queues(node)}
            for channel in unseen:
                if (channel.topic, channel.name) in existing:
                    channel.owed_from = now() + 1
            time.sleep(1)

    def queues(self, node: str) -> list[tuple[str, str]]:
        topics = (self.get(node, 4151, "/stats?format=json&include_clients=false&include_mem=false") or {}).get(
            "topics"
        ) or []
        return [(topic["topic_name"], channel["channel_name"]) for topic in topics for channel in topic["channels"]]

    def stop_consumers(self) -> None:
        processes = [process for channel in self.channels.values() for process in channel.processes]
        for process in processes:
            os.killpg(process.pid, signal.SIGTERM)
        for process in processes:
            process.wait(40)
        for channel in self.channels.values():
            channel.processes.clear()

    def settle(self, nodes: list[str] | None = None, max_in_flight: int = 200, topic: str = TOPIC) -> None:
        """An ordinary morning: these nodes have the topic and its channels, and the consumers have just started."""
        nodes = nodes or self.nodes
        for node in nodes:
            for name in self.commands(0):
                with self.connect(node) as connection:
                    connection.sendall(f"SUB {topic} {name}\n".encode())
                    read_frame(connection)
        self.until_listed(f"/lookup?topic={topic}", len(nodes))
        self.consume(max_in_flight=max_in_flight, topic=topic)
        self.began = now()
        self.at(8)  # the start of a program is no wait of a message
        self.publish(*nodes, topic=topic)

    # The verdict

    def owed(self, channel: Channel) -> dict[str, tuple[str, float]]:
        since = float("inf") if channel.owed_from is None else channel.owed_from
        return {
            body: (node, at)
            for body, (topic, node, at) in list(self.ledger.items())
            if topic == channel.topic and at >= since
        }

    def connections(self, channel: Channel) -> int:
        pid = channel.processes[0].pid
        if channel.processes[0].poll() is not None:
            return 0
        sockets = {os.path.realpath(it).rpartition("[")[2][:-1] for it in Path(f"/proc/{pid}/fd").glob("*")}
        lines = [line.split() for line in Path("/proc", str(pid), "net/tcp").read_text().splitlines()[1:]]
        return sum(it[3] == "01" and it[9] in sockets and int(it[2].split(":")[1], 16) == 4150 for it in lines)

    def sweep(self, node: str, channel: Channel) -> None:
        """Takes what still waits at a node, to tell late messages from missed ones."""
        try:
            with self.connect(node) as connection:
                connection.sendall(f"SUB {channel.topic} {channel.name}\nRDY 2500\n".encode())
                connection.settimeout(3)
                while True:
                    kind, data = read_frame(connection)
                    if kind == 2:
                        channel.left.add(data[26:].decode())
                        connection.sendall(b"FIN " + data[10:26] + b"\n")
        except OSError:
            pass

    def finish(self, situation: str) -> list[Row]:
        self.at(PUBLISH_UNTIL)
        self.silence(*self.machines)
        time.sleep(2)
        channels = list(self.channels.values())
        while now() < self.began + END_AT and any(
            it.owed_from is None or self.owed(it).keys() - it.first.keys() for it in channels
        ):
            time.sleep(1)
        ended, conns = now(), [self.connections(it) for it in channels]
        places = [
            (node, it)
            for node in self.servers
            if node.startswith("n")
            for it in channels
            if self.owed(it).keys() - it.first.keys()
        ]
        with ThreadPoolExecutor(64) as threads:
            list(threads.map(lambda place: self.sweep(*place), places))
        rows = []
        for channel, count in zip(channels, conns, strict=True):
            owed = self.owed(channel)
            if not owed:
                raise RuntimeError(f"the channel {channel.name} was owed nothing")
            came = {
                body: channel.first.get(body, ended) for body in owed if body in channel.first or body in channel.left
            }
            waits, lates = [0.0], [0.0]
            for body, at in came.items():
                node, acknowledged = owed[body]
                away = sum(
                    max(0.0, min(at, until) - max(acknowledged, since))
                    for it, since, until in self.outages
                    if it == node
                )
                waits.append(at - acknowledged)
                lates.append(at - acknowledged - away)
            rows.append(
                Row(
                    situation + (", new channel" if channel.row else ""),
                    self.system,
                    channel.name,
                    len(owed),
                    len(owed) - len(came),
                    sum(channel.deliveries.values()) - len(channel.deliveries),
                    len(came.keys() - channel.first.keys()),
                    round(max(waits), 2),
                    round(max(lates), 2),
                    count,
                )
            )
        return rows
