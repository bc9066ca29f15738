"""The ordered topic of one-queue and home-speed, and its home."""

from collections.abc import Sequence

from nodes import HTTP, Node, wait_for

TOPIC = "orders"


def set_policy(nodes: Sequence[Node], settings: str) -> None:
    """Gives the topic these settings, and its channels `in_order`."""
    topic = f'[[policy]]\ntopic = "{TOPIC}"\n'
    text = f'{topic}{settings}\n{topic}channel = "*"\nin_order = true\n'
    nodes[0].tell("PUT", "/config/policy", text.encode())


def find_home(nodes: Sequence[Node]) -> Node:
    """Waits until all of `nodes` that have the topic name one of them as its home."""
    by_name = {f"{node.host}:{HTTP}": node for node in nodes}
    named: set[str] = set()

    def obstacle() -> str | None:
        stats = [node.get(f"/stats?format=json&topic={TOPIC}&include_clients=false") for node in nodes]
        named.clear()
        named.update(topic.get("home", "none") for it in stats for topic in it["topics"] or [])
        return None if len(named) == 1 and named <= by_name.keys() else f"they name {named}"

    wait_for("the nodes agree on a home", obstacle)
    return by_name[named.pop()]


def wait_until_well(nodes: Sequence[Node]) -> None:
    """Waits until the nodes know each other, the home lacks none of them, and all messages have their replicas."""

    def obstacle() -> str | None:
        for node in nodes:
            node.check_running()
            if len(node.get("/nodes")["producers"]) != len(nodes):
                return f"{node.name} does not list all nodes"
            if homes := node.get("/health/report")["homes"]:
                return f"{node.name} reports {homes}"
            if missing := node.get("/replicas")["copies_missing"]:
                return f"{node.name} has {missing} under-replicated messages"
        return None

    wait_for("the cluster is well", obstacle)
