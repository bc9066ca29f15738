"""Starts, stops and asks the processes of one cluster on loopback."""

import os
import random
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from wire import get_json, request

# Each node has a loopback address of its own, so no other test takes its ports while it is down. They are below those
# that Linux gives to outgoing connections.
TCP, HTTP, GATEWAY_TCP, GATEWAY_HTTP, GOSSIP = 24150, 24151, 24155, 24156, 24162

# Seconds for what takes a few on an idle machine. Only a failing run waits so long.
PATIENCE = 90.0


class Failure(Exception):
    """The cluster did not do what it should."""

    kind = "stuck"


class Exited(Failure):
    """A node ended without being told to."""


def wait_for(what: str, obstacle: Callable[[], str | None]) -> None:
    """Waits until `obstacle` names none. An unanswered or refused request is one too."""
    deadline, pause = time.monotonic() + PATIENCE, 0.05
    while True:
        try:
            found = obstacle()
        except OSError as error:
            found = repr(error)
        if found is None:
            return
        if time.monotonic() > deadline:
            raise Failure(f"waited {PATIENCE:.0f} s until {what}: {found}")
        time.sleep(pause)
        pause = min(pause * 1.3, 0.3)


class Node:
    def __init__(self, name: str, host: str, folder: Path, command: Sequence[str]) -> None:
        self.name = name
        self.host = host
        self.data = folder / name
        self.log = folder / f"{name}.log"
        self.command = [*command, f"-data-path={self.data}"]
        self.process: subprocess.Popen[bytes] | None = None
        # Counts the disks that it lost. With a new one it is another writer.
        self.disk = 0
        # The library of sickness.py, if the node gets it, and the stem of the files that switch it on.
        self.preload: Path | None = None
        self.sickness = folder / f"{name}-has"
        self.data.mkdir()
        self.log.touch()

    def set_flag(self, name: str, *values: str) -> None:
        """Takes effect at the next start."""
        others = [word for word in self.command if not word.startswith(f"{name}=")]
        self.command = [*others, *(f"{name}={value}" for value in values)]

    def wipe(self) -> None:
        """Gives it an empty disk."""
        shutil.rmtree(self.data)
        self.data.mkdir()
        self.disk += 1

    def get(self, path: str) -> Any:
        return get_json((self.host, HTTP), path)

    def tell(self, method: str, path: str, body: bytes | None = None) -> None:
        """Repeats a request until it succeeds."""

        def obstacle() -> None:
            self.check_running()
            request((self.host, HTTP), method, path, body)

        wait_for(f"{self.name} accepts {method} {path}", obstacle)

    def start(self) -> None:
        env = {**os.environ, "LD_PRELOAD": str(self.preload), "SICKNESS": str(self.sickness)} if self.preload else None
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(self.command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=env)
        self.tell("GET", "/stats")

    def check_running(self) -> None:
        if self.process is not None and self.process.poll() is not None:
            last_line = self.log.read_text(errors="replace").rstrip().rpartition("\n")[2]
            raise Exited(f"{self.name} ended with {self.process.returncode}: {last_line}")

    def send(self, number: signal.Signals) -> None:
        self.check_running()
        assert self.process is not None
        self.process.send_signal(number)

    def kill(self) -> None:
        self.check_running()
        self.discard()

    def discard(self) -> None:
        """Ends the process, whatever its state."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()
            self.process = None

    def stop(self) -> None:
        self.send(signal.SIGTERM)
        process = self.process
        assert process is not None
        wait_for(f"{self.name} stops", lambda: "it still runs" if process.poll() is None else None)
        self.process = None
        if process.returncode != 0:
            raise Failure(f"{self.name} stopped with {process.returncode}")

    def panics(self) -> list[str]:
        """A task can panic while the process goes on."""
        lines = self.log.read_text(errors="replace").splitlines()
        return [f"panic: {self.name}: {line}" for line in lines if "panicked" in line]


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
    preload: Path | None = None,
) -> Iterator[list[Node]]:
    """One node for each list of flags. The last `spares` of them are not started, and are no seeds."""
    with own_network() as network, ExitStack() as stack:
        hosts = [f"{network}.{number + 1}" for number in range(len(flags))]
        common = [str(program), "nsqd", "-cluster-name=chaos", "-lookup-http-address=", "-lookup-tcp-address="]
        started = hosts[: len(hosts) - spares]
        common += [*scrub_flags(program), *(f"-gossip-seed-address={host}:{GOSSIP}" for host in started)]
        nodes = []
        for number, (host, own) in enumerate(zip(hosts, flags, strict=True), start=1):
            ports = {"tcp": TCP, "http": HTTP, "gossip": GOSSIP}
            if gateway:
                ports |= {"gateway-tcp": GATEWAY_TCP, "gateway-http": GATEWAY_HTTP}
            addresses = [f"-{name}-address={host}:{port}" for name, port in ports.items()]
            command = [*common, *addresses, f"-broadcast-address={host}", f"-node-id={number}", *own]
            nodes.append(Node(f"n{number}", host, folder, command))
            nodes[-1].preload = preload
            stack.callback(nodes[-1].discard)
            if host in started:
                nodes[-1].start()
        yield nodes
