"""What the policies for order and against duplicates cost."""

import json
import tempfile
from contextlib import ExitStack
from functools import partial

from loads import Results
from servers import publish_in_batches, running_node, running_process, unfinished
from settings import Settings
from tables import in_turn, number, print_head, print_row

POLICIES = {
    "none": "",
    "`key` and `in_order`": """
        [[policy]]
        topic = "orders"
        key = "/key"
        [[policy]]
        topic = "orders"
        channel = "c"
        in_order = true
    """,
    "`once` with `id`": """
        [[policy]]
        topic = "orders"
        once = "10m"
        id = "/id"
    """,
}


def message(index: int) -> bytes:
    """200 bytes of JSON, with one of 1,000 keys."""
    fields = {"key": f"{index % 1000:04}", "id": f"{index:09}", "rest": ""}
    fields["rest"] = "x" * (200 - len(json.dumps(fields)))
    return json.dumps(fields).encode()


def measure(settings: Settings, bodies: list[bytes], policy: str) -> Results:
    with ExitStack() as stack:
        policy_file = stack.enter_context(tempfile.NamedTemporaryFile("w", suffix=".toml"))
        policy_file.write(policy)
        policy_file.flush()
        node = stack.enter_context(running_node(settings.grapevine, [f"-policy-file={policy_file.name}"]))
        node.create("orders", "c")

        before = node.cpu_seconds()
        publish_in_batches(node, "orders", bodies)
        flags = ["-topic=orders", "-channel=c", "-max-in-flight=300", f"-nsqd-tcp-address={node.tcp}"]
        command = [str(settings.grapevine.path), "nsq_tail", *flags]
        consumers = [stack.enter_context(running_process(command)) for _ in range(3)]
        consumers[0].wait_until("all messages are finished", lambda: unfinished(node, "orders") == 0)
        return {"cpu_us": (node.cpu_seconds() - before) * 1e6 / len(bodies), "peak_mb": node.peak_mb()}


def order(settings: Settings) -> None:
    bodies = [message(index) for index in range(settings.scaled(400_000))]
    measured = in_turn(list(POLICIES.values()), settings.rounds, partial(measure, settings, bodies))
    print_head("Policy", "Node CPU us/message", "Peak memory, MB")
    for label, results in zip(POLICIES, measured, strict=True):
        print_row(label, number(results["cpu_us"]), number(results["peak_mb"]))
