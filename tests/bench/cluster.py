"""Three nodes without load: what they cost, and how soon they notice changes."""

import signal
import statistics
import time
from collections.abc import Callable
from functools import partial

from harness.node import Node
from harness.waiting import wait_until
from loads import Results
from servers import idle_cpu_percent, listed_ports, running_cluster
from settings import Settings
from tables import medians, number, print_head, print_row


def at_rest(settings: Settings) -> None:
    with running_cluster(settings.grapevine, 3) as nodes:
        time.sleep(settings.seconds)
        cpu = statistics.mean(idle_cpu_percent(nodes, 10 * settings.seconds))
        memory = statistics.mean(node.resident_mb() for node in nodes)
    print_head("Resource", "Each node")
    print_row("resident memory, MB", number(memory))
    print_row("CPU %", number(cpu))


def ms_until_lookups(change: Callable[[], object], node: Node, others: list[Node], is_listed: bool) -> float:
    """The time from a change until all `others` list `node` for the topic, or until none does."""

    def agree() -> bool:
        return all((node.ports["tcp"] in listed_ports(other, "/lookup?topic=t")) == is_listed for other in others)

    started = time.monotonic()
    change()
    wait_until("the nodes have noticed the change", agree, pause=0.002)
    return (time.monotonic() - started) * 1000


def changes(settings: Settings) -> Results:
    with running_cluster(settings.grapevine, 3) as nodes:
        *others, node = nodes

        steps: list[tuple[str, Callable[[], object], bool]] = [
            ("a new topic is listed", partial(node.create, "t", "c"), True),
            ("a node is removed after `kill -9`", node.kill, False),
            ("... listed after its restart", node.launch, True),
            ("a frozen node is removed", partial(node.send, signal.SIGSTOP), False),
            ("... listed after it resumes", partial(node.send, signal.SIGCONT), True),
            ("a node is removed after SIGTERM", partial(node.send, signal.SIGTERM), False),
        ]
        results = {}
        for label, change, is_listed in steps:
            # Each change should meet a cluster that has finished with the one before.
            time.sleep(settings.seconds / 4)
            results[label] = ms_until_lookups(change, node, others, is_listed)
        return results


def in_motion(settings: Settings) -> None:
    results = medians([changes(settings) for _ in range(settings.rounds)])
    print_head("Change in `/lookup`", "Time, ms")
    for label, ms in results.items():
        print_row(label, number(ms))
