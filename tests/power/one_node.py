"""What a single node must survive on a real file system."""

import json
import os
import signal
from collections.abc import Sequence
from contextlib import suppress
from itertools import count

from harness.disks import Disk
from harness.node import Node
from harness.waiting import wait_until

BODIES = [f"message {number}" for number in range(50)]


def cut_power(node: Node, disk: Disk) -> None:
    node.send(signal.SIGKILL)
    disk.cut_power()
    node.discard()
    disk.unmount()
    disk.mount()


def fill(disk: Disk) -> None:
    """Takes all blocks and all inodes, as another program might."""
    other = disk.folder / "other"
    other.mkdir()
    with (other / "large").open("wb") as large:
        size, step = 0, 64 << 20
        while step >= 512:
            try:
                os.posix_fallocate(large.fileno(), size, step)
                size += step
            except OSError:
                step //= 2
    with suppress(OSError):
        for number in count():
            (other / str(number)).touch()


def finish_all(node: Node, channel: str) -> list[str]:
    answer = node.ask("POST", "/message/take", topic="t", channel=channel, count=100, wait="5s")
    taken = json.loads(answer)["messages"]
    node.ask("POST", "/message/finish", "\n".join(it["receipt"] for it in taken).encode())
    return [it["body"] for it in taken]


def report(title: str, is_right: bool) -> bool:
    print(f"{title}: {'right' if is_right else 'WRONG'}")
    return is_right


def start_on_full_disk(nodes: Sequence[Node], disks: Sequence[Disk]) -> bool:
    node, disk = nodes[0], disks[0]
    disk.mount()
    node.start()
    node.create("t", "c")
    node.publish("t", *BODIES)
    node.stop()
    fill(disk)

    node.start()
    node.ask("GET", "/ping")
    is_delivered = finish_all(node, "c") == BODIES
    wait_until("the channel is empty", lambda: node.channel("t", "c")["in_flight_count"] == 0)
    return report("a start on a full disk", is_delivered)


def cut_after_switch_to_fsync(nodes: Sequence[Node], disks: Sequence[Disk]) -> bool:
    """The killed process has left its newest channel only in the system's memory."""
    node, disk = nodes[0], disks[0]
    disk.mount()
    node.set_flag("-durability", "os")
    node.start()
    node.create("t", "old")
    node.publish("t", "first")
    os.sync()
    node.create("t", "new")
    node.send(signal.SIGKILL)
    node.discard()

    node.set_flag("-durability", "fsync")
    node.start()
    node.publish("t", *BODIES)
    cut_power(node, disk)
    node.start()
    return report("a cut after a switch to fsync", finish_all(node, "new") == BODIES)


def cut_after_deletion(nodes: Sequence[Node], disks: Sequence[Disk]) -> bool:
    node, disk = nodes[0], disks[0]
    disk.mount()
    node.start()
    node.create("t", "c")
    node.publish("t", *BODIES)
    os.sync()
    node.ask("POST", "/topic/delete", topic="t")
    cut_power(node, disk)
    node.start()
    return report("a cut after a deletion", not node.topics())


TESTS = [start_on_full_disk, cut_after_switch_to_fsync, cut_after_deletion]
