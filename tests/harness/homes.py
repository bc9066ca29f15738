"""The ordered topic of the scripts that test homes, and its home."""

from collections.abc import Sequence

from harness.node import Node
from harness.waiting import wait_for

TOPIC = "orders"


def set_policy(nodes: Sequence[Node], settings: str) -> None:
    """Gives the topic these settings, and its channels `in_order`."""
    topic = f'[[policy]]\ntopic = "{TOPIC}"\n'
    text = f'{topic}{settings}\n{topic}channel = "*"\nin_order = true\n'
    nodes[0].tell("PUT", "/config/policy", text.encode())


def find_home(nodes: Sequence[Node]) -> Node:
    """Waits until exactly one of `nodes` is the home."""
    homes: list[Node] = []

    def obstacle() -> str | None:
        homes[:] = [node for node in nodes if TOPIC in node.get("/health/report")["home_of"]]
        return None if len(homes) == 1 else f"the homes are {[node.name for node in homes]}"

    wait_for("the topic has one home", obstacle)
    return homes[0]


def wait_until_well(nodes: Sequence[Node]) -> None:
    """Waits until the nodes know each other, the home lacks none of them, and all messages have their replicas."""

    def obstacle() -> str | None:
        for node in nodes:
            node.check_running()
            if len(node.producers()) != len(nodes):
                return f"{node.name} does not list all nodes"
            if homes := node.get("/health/report")["homes"]:
                return f"{node.name} reports {homes}"
            if missing := node.get("/replicas")["copies_missing"]:
                return f"{node.name} has {missing} under-replicated messages"
        return None

    wait_for("the cluster is well", obstacle)
