"""The procedures of docs/operations.md, with the real commands.

Each returns as soon as its last step has, and waits for nothing that the manual does not wait for.
"""

import json
import random
import shutil
import subprocess
from collections.abc import Callable, Sequence
from pathlib import Path

from harness.cluster import GOSSIP, HTTP, has_flag
from harness.failures import Failure
from harness.node import Node
from harness.waiting import PATIENCE, wait_for
from replicas import wait_until_acquainted


class Manual:
    def __init__(
        self,
        program: Path,
        nodes: Sequence[Node],
        draw: random.Random,
        note: Callable[[str], None],
        patience: float = PATIENCE,
    ) -> None:
        """Those of `nodes` that do not run are the spares. `patience` is the number of seconds for one command."""
        self.program = program
        # The nodes that are to run now. Clients read this list, so it is only changed in place.
        self.members = [node for node in nodes if node.is_started]
        self.spares = [node for node in nodes if not node.is_started]
        self.folder = nodes[0].data.parent
        self.draw = draw
        self.note = note
        self.patience = patience
        self.status_waits = has_flag(program, "status", "-wait")

    def add(self, prepare: Callable[[Node], None] = lambda _node: None) -> Node:
        """Starts a node at an address that none had before. Clients use it after `prepare`."""
        node = self.spares.pop(0)
        self.note(f"step: start {node.name} ({node.host})")
        self.set_seeds([*self.members, node])
        node.start()
        wait_until_acquainted([*self.members, node])
        prepare(node)
        self.members.append(node)
        return node

    def remove(self, node: Node) -> None:
        self.command("drain", "-wait", name_of(node))
        node.stop()
        self.destroy(node)

    def destroy(self, node: Node) -> None:
        """The machine is gone for good, with its disk."""
        node.discard()
        self.members.remove(node)
        self.set_seeds(self.members)
        self.note(f"step: {node.name} is gone")
        # Deleting a large backlog would give the others time, so that is left to `clean_up`.
        node.data.rename(node.data.with_suffix(".gone"))

    def clean_up(self) -> None:
        for folder in self.folder.glob("*.gone"):
            shutil.rmtree(folder)

    def forget(self, node: Node) -> None:
        states: dict[Node, set[str]] = {}

        def obstacle() -> str | None:
            for other in self.members:
                listed = other.get("/members")["members"]
                states[other] = {it["state"] for it in listed if it["broadcast_address"] == node.host}
            unaware = [other.name for other in self.members if states[other] & {"alive", "suspect"}]
            return f"not by {unaware}" if unaware else None

        # The command refuses a node that seems to run.
        wait_for(f"{node.name} is missed", obstacle)
        # A node that has joined since may not list it, and no node lists one that has stopped cleanly.
        if not any(states.values()) and not any(other.get("/health/report").get("absent") for other in self.members):
            self.note(f"step: {node.name} has drained when it stopped, so there is nothing to forget")
            self.wait_for_replicas()
            return
        self.command("members", "forget", "-yes", name_of(node))

    def restart_all(self) -> None:
        for node in self.draw.sample(self.members, len(self.members)):
            self.note(f"step: restart {node.name}")
            node.stop()
            node.start()
            self.wait_for_replicas()

    def set_policy(self, text: str) -> None:
        file = self.folder / "policy.toml"
        file.write_text(text)
        self.command("policy", "set", "-yes", str(file))

    def wait_for_replicas(self) -> None:
        if self.status_waits:
            self.command("status", "-wait")
            return

        def obstacle() -> str | None:
            report = self.command("status", "-json", fine=(0, 1))
            for it in json.loads(report)["troubles"]:
                # While a holder is thought to restart, the missing replicas are only a notice of another kind.
                if it["kind"] in ("copies", "down", "no_answer") or "fewer replicas" in it["text"]:
                    return str(it["text"])
            return None

        wait_for("`status` names no missing replicas", obstacle)

    def set_seeds(self, nodes: Sequence[Node]) -> None:
        for node in nodes:
            node.set_flag("-gossip-seed-address", *(f"{seed.host}:{GOSSIP}" for seed in nodes))

    def command(self, *words: str, fine: Sequence[int] = (0,)) -> str:
        """Runs a command, which asks any member. Returns what it prints, as commands.log has it."""
        asked = self.draw.choice(self.members)
        what = f"`grapevine {' '.join(words)}` at {asked.name}"
        flags = [f"-nsqd-http-address={name_of(asked)}"]
        flags += [f"-http-client-{kind}-timeout=30s" for kind in ("connect", "request")]
        if "-json" not in words:
            self.note(f"step: {what}")
        with subprocess.Popen(
            [self.program, *words, *flags],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        ) as process:
            try:
                out, errors = process.communicate(timeout=self.patience)
                outcome = f"exited with {process.returncode}"
            except subprocess.TimeoutExpired:
                process.kill()
                out, errors = process.communicate()
                outcome = f"did not return within {self.patience:.0f} s"
            finally:
                process.kill()
        with (self.folder / "commands.log").open("a") as log:
            print(f"{what} {outcome}\n{errors}{out}", file=log)
        # A `status` that reaches no node exits with 1 too, but prints no report.
        if process.returncode not in fine or (process.returncode != 0 and not out):
            raise Failure(f"{what} {outcome}: {' | '.join((errors or out).splitlines()[-2:])}")
        return out


def name_of(node: Node) -> str:
    return f"{node.host}:{HTTP}"
