"""Takes all examples through the steps that README.md lists. `run` starts it."""

import argparse
import base64
import json
import re
import shutil
import subprocess
import sys
import time
import tomllib
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from capture import Capture
from harness.failures import Failure
from harness.node import Node
from harness.scripts import exit_on_sigterm, new_folder
from harness.waiting import wait_for
from harness.wire import Refused
from installation import HOSTS, ROOT, UNLISTED_HOST, start_cluster
from programs import NAMES, REFUSAL, Example

POLICY = (ROOT / "examples/policy.toml").read_text()
MAX_ATTEMPTS = tomllib.loads(POLICY)["policy"][1]["max_attempts"]
assert MAX_ATTEMPTS > 5, "otherwise a library that discards jobs would pass"

# The seconds that the workers ask for.
MESSAGE_TIMEOUT = 20

# The examples that use a package of clients/, each with the user agent of its library.
PACKAGES = {"go": "grapevine-go", "python": "grapevine-python", "node": "grapevine-node"}

# The `state` in /stats of a client that has sent CLS.
CLOSING = 4

BEGAN = time.monotonic()


def check(holds: bool, otherwise: str) -> None:
    if not holds:
        raise Failure(otherwise)


def numbered(stem: str) -> list[str]:
    return [f"{stem}-{number}" for number in range(20)]


def set_policy(nodes: Sequence[Node], names: Sequence[str]) -> None:
    quick = re.sub(r"backoff = .*", 'backoff = ["100ms"]', POLICY)
    text = "".join(quick.replace('"emails"', f'"emails-{name}"') for name in names)
    nodes[0].tell("PUT", "/config/policy", text.encode())

    def obstacle() -> str | None:
        return next((node.name for node in nodes if b"max_attempts" not in node.ask("GET", "/config/policy")), None)

    wait_for("each node has the policy", obstacle)
    for name in names:
        nodes[0].tell("POST", f"/cluster/create?topic=emails-{name}&channel=send")


class Scenario:
    def __init__(self, nodes: list[Node], examples: Sequence[Example]) -> None:
        # Those that run.
        self.nodes = nodes
        self.examples = examples

    def wait_until(self, what: str, holds: Callable[[Example], bool]) -> None:
        """Waits until it has held for each example."""
        waiting = list(self.examples)

        def obstacle() -> str | None:
            for example in self.examples:
                example.publisher.has_ended()
                example.worker.has_ended()
            waiting[:] = [example for example in waiting if not holds(example)]
            return ", ".join(example.name for example in waiting) or None

        wait_for(what, obstacle)
        print(f"{time.monotonic() - BEGAN:3.0f} s  {what}")

    def publish(self, jobs: Sequence[str]) -> None:
        for example in self.examples:
            example.publish(jobs)

    def unfinished(self, example: Example) -> int:
        count = 0
        for node in self.nodes:
            for topic in node.get(f"/stats?format=json&topic={example.topic}")["topics"] or []:
                count += topic["depth"]
                count += sum(it["depth"] + it["in_flight_count"] + it["deferred_count"] for it in topic["channels"])
        return count

    def has_sent_cls(self, example: Example) -> bool:
        """Whether the connection that has a running job has sent CLS."""
        clients: list[Any] = []
        for node in self.nodes:
            for topic in node.get(f"/stats?format=json&topic={example.topic}")["topics"] or []:
                for channel in topic["channels"]:
                    clients += channel["clients"] or []
        return any(client["in_flight_count"] > 0 and client["state"] == CLOSING for client in clients)

    def dead_letters(self, example: Example) -> dict[str, Any]:
        """By the id of the job."""
        letters = []
        for node in self.nodes:
            try:
                letters += node.get(f"/dead?topic={example.topic}&channel=send")["letters"]
            except Refused as refusal:
                if ": 404 " not in str(refusal):
                    raise
        return {"garbled" if it["body"] == "garbled" else json.loads(it["body"])["id"]: it for it in letters}

    def use_a_wrong_name(self) -> None:
        # The Rust example reports an error only when it gives up, after a minute.
        publishers = {it: it.start("publisher", [UNLISTED_HOST]) for it in self.examples if it.name != "rust"}
        for example, publisher in publishers.items():
            example.publish(["misdirected"], publisher)
        self.wait_until(
            "a certificate for another name is refused",
            lambda it: it not in publishers or "certificate" in publishers[it].output(),
        )
        for publisher in publishers.values():
            publisher.process.kill()
            check("published" not in publisher.output(), f"{publisher.log.stem} has published")

    def put_workers_at_n1(self) -> None:
        """The worker of a package chooses one gateway at random, so it is started until it has chosen n1."""

        def has_chosen_n1(example: Example) -> bool:
            gateways = gateways_of(example)
            if gateways and HOSTS["n1"] not in gateways:
                example.worker.process.kill()
                example.worker.process.wait()
                example.worker = example.start("worker", HOSTS)
            return HOSTS["n1"] in gateways

        self.wait_until("the workers have chosen n1", lambda it: it.name not in PACKAGES or has_chosen_n1(it))

    def kill_a_gateway(self) -> None:
        self.publish(numbered("before"))
        self.wait_until("the first jobs are done", lambda it: it.service.sent.issuperset(numbered("before")))
        self.wait_until("the channels are empty", lambda it: self.unfinished(it) == 0)
        # The HTTP worker keeps no connection. Like the publishers, it begins with n1.
        self.put_workers_at_n1()
        self.wait_until("the Rust worker uses n1", lambda it: it.name != "rust" or HOSTS["n1"] in gateways_of(it))

        held = ["failing", "flaky", *numbered("held")]
        for example in self.examples:
            example.service.is_open.clear()
        self.publish(held)
        self.wait_until(
            "jobs are running, and more are waiting",
            lambda it: held[-1] in it.publisher.output() and not set(held).isdisjoint(it.service.calls[:]),
        )
        self.publish(numbered("during"))
        self.nodes.pop(0).kill()
        for example in self.examples:
            example.service.is_open.set()
        good = ["flaky", *numbered("held"), *numbered("during")]
        self.wait_until("n1 is killed, and no job is lost", lambda it: it.service.sent.issuperset(good))
        self.wait_until("the failing job is a dead letter", lambda it: "failing" in self.dead_letters(it))

    def reject_jobs(self) -> None:
        for example in self.examples:
            if example.rejects:
                example.publish(["hopeless", "garbled"])
        self.wait_until(
            "hopeless jobs are dead letters",
            lambda it: not it.rejects or self.dead_letters(it).keys() >= {"hopeless", "garbled"},
        )

    def stop_during_a_long_job(self) -> None:
        self.wait_until("the channels are empty", lambda it: self.unfinished(it) == 0)
        for example in self.examples:
            example.service.is_open.clear()
            example.publish(["long"])
            example.publisher.input.close()
        self.wait_until("a long job is running", lambda it: "long" in it.service.calls)
        # This is the length of the job, and not a wait for something.
        time.sleep(MESSAGE_TIMEOUT + 1)
        for example in self.examples:
            example.worker.process.terminate()
        self.wait_until("the workers are stopping", lambda it: "stopping\n" in it.worker.output())
        self.wait_until("the workers have sent CLS", lambda it: it.name == "http" or self.has_sent_cls(it))
        for example in self.examples:
            example.service.is_open.set()
        self.wait_until("all programs have ended", lambda it: it.worker.has_ended() and it.publisher.has_ended())
        self.wait_until("the long job is finished", lambda it: self.unfinished(it) == 0)
        for example in self.examples:
            check(example.service.calls.count("long") == 1, f"{example.name}: the long job was delivered again")

    def check_dead_letters(self, example: Example) -> None:
        letters = self.dead_letters(example)
        wrong = f"{example.name}: the dead letters are {letters}"
        reasons = {"failing": "max_attempts"}
        if example.rejects:
            reasons |= {"hopeless": "rejected", "garbled": "rejected"}
        check({job: letter["reason"] for job, letter in letters.items()} == reasons, wrong)
        check(letters["failing"]["attempts"] >= MAX_ATTEMPTS, wrong)
        if example.rejects:
            check(letters["hopeless"]["detail"].startswith(REFUSAL[:100]), wrong)
            check("not a JSON object" in letters["garbled"]["detail"], wrong)


def gateways_of(example: Example) -> list[str]:
    """The addresses to which its worker is connected."""
    sockets = subprocess.check_output(["ss", "-tnp", "state", "established", "dport = :4155"], text=True)
    return re.findall(rf"([\d.]+):4155 .*pid={example.worker.process.pid},", sockets)


def check_capture(packets: Sequence[bytes], examples: Sequence[Example], folder: Path) -> None:
    captured = b"".join(packets)
    for example in examples:
        # What a client sends before TLS begins shows that the capture works.
        plain = PACKAGES.get(example.name, f"GET /lookup?topic={example.topic}")
        check(example.name == "http" or plain.encode() in captured, f"the capture lacks {plain}")
    for client in "application", "operator":
        secret = (folder / f"{client}.secret").read_bytes().strip()
        # Basic authentication would put it at any of three offsets in base64.
        for form in [secret, *(base64.b64encode(secret[offset : offset + 30]) for offset in range(3))]:
            at = captured.find(form)
            check(at < 0, f"the capture shows the {client}'s secret after {captured[max(at - 200, 0) : at]!r}")
    print(f"no secret is in {len(packets)} packets")


def run(arguments: argparse.Namespace, folder: Path) -> None:
    capture = Capture()
    nodes = start_cluster(arguments.program, folder)
    set_policy(nodes, arguments.names)
    examples = [Example(name, arguments.installed, arguments.rust_examples, folder) for name in arguments.names]
    scenario = Scenario(list(nodes), examples)
    scenario.use_a_wrong_name()
    scenario.kill_a_gateway()
    scenario.reject_jobs()
    scenario.stop_during_a_long_job()
    check_capture(capture.finish(), examples, folder)
    for example in examples:
        scenario.check_dead_letters(example)
    for node in nodes:
        node.kill()
        check(not node.panics(), "\n".join(node.panics()))


def main() -> int:
    parser = argparse.ArgumentParser(prog="tests/examples/run")
    for name in "program", "installed", "rust_examples":
        parser.add_argument(name, type=lambda text: Path(text).resolve())
    parser.add_argument("names", nargs="*", default=NAMES, help=f"some of: {', '.join(NAMES)}")
    arguments = parser.parse_args()
    exit_on_sigterm()
    folder = new_folder(None, "examples")
    try:
        run(arguments, folder)
    except Failure as failure:
        print(f"FAIL examples: {failure}\n  the logs are in {folder}")
        return 1
    shutil.rmtree(folder)
    print("all examples passed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
