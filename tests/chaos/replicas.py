"""What the nodes say about their replicas, and whether their files agree."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from harness.node import Node
from harness.waiting import wait_for
from segments import Damaged, records_of_log


@dataclass
class Chapter:
    """One replicated log, from the reports of all nodes that have it."""

    folder: str
    replicas: int
    messages: int = 0
    finished: int = 0
    # The ids of nodes.
    servers: set[str] = field(default_factory=set)
    holders: set[str] = field(default_factory=set)


def needed_chapters(reports: Sequence[Any]) -> list[Chapter]:
    """The chapters with unfinished messages in these answers to /replicas."""
    chapters: dict[str, Chapter] = {}
    for report in reports:
        for it in report["chapters"]:
            folder = f"chapters/{it['topic']}.topic/{it['writer']}-{it['epoch']}-{it['number']}"
            chapter = chapters.setdefault(folder, Chapter(folder, it["replicas"]))
            chapter.messages = max(chapter.messages, it["messages"])
            chapter.finished = max(chapter.finished, it["finished"])
            chapter.holders.add(report["node"])
            if it["role"] == "serving":
                chapter.servers.add(report["node"])
    return [chapter for chapter in chapters.values() if chapter.finished < chapter.messages]


def wait_until_acquainted(nodes: Sequence[Node]) -> None:
    """Each node takes all of them for alive."""

    def obstacle() -> str | None:
        for node in nodes:
            node.check_running()
        views = [node.get("/members") for node in nodes]
        for node, view in zip(nodes, views, strict=True):
            alive = {member["node"] for member in view["members"] if member["state"] == "alive"}
            if unknown := {it["node"] for it in views} - alive:
                return f"{node.name} lacks {sorted(unknown)}"
        return None

    wait_for("all nodes know each other", obstacle)


def _unrest(nodes: Sequence[Node]) -> str | None:
    for node in nodes:
        node.check_running()
    reports = [node.get("/replicas") for node in nodes]
    ids = {report["node"] for report in reports}
    for node, report in zip(nodes, reports, strict=True):
        alive = {member["node"] for member in node.get("/members")["members"] if member["state"] == "alive"}
        if alive != ids:
            return f"{node.name} takes {sorted(alive)} for alive, not {sorted(ids)}"
        if report["copies_missing"]:
            return f"{node.name} reports {report['copies_missing']} copies missing"
    # Only a server counts missing copies, so a chapter without one would look fine.
    for chapter in needed_chapters(reports):
        if len(chapter.servers) != 1 or len(chapter.holders) < chapter.replicas:
            return f"{chapter.folder} is served by {sorted(chapter.servers)} and held by {sorted(chapter.holders)}"
    return None


def wait_until_settled(nodes: Sequence[Node]) -> None:
    """All nodes see each other, and each needed chapter has one server and all its replicas."""
    wait_for("the cluster has settled", lambda: _unrest(nodes))


def _flaw(nodes: Sequence[Node], lengths: Mapping[str, int]) -> str | None:
    for node in nodes:
        for file in node.data.rglob("*.salvage"):
            return f"{file} is left"
    for chapter in needed_chapters([node.get("/replicas") for node in nodes]):
        try:
            logs = {node.name: records_of_log(node.data / chapter.folder, chapter.finished) for node in nodes}
        except Damaged as damage:
            return str(damage)
        # Cutting the damage off leaves intact files too. Only finished messages may be gone, from the head.
        length = lengths.get(chapter.folder, 0)
        if sum(log.start <= chapter.finished and log.stop >= length for log in logs.values()) < chapter.replicas:
            return f"{chapter.folder} has {length} messages, {chapter.finished} of them finished; the files have {logs}"
    return None


def wait_until_whole(nodes: Sequence[Node]) -> None:
    """The cluster has settled, and each needed chapter is intact and complete in the files of all its replicas."""
    wait_until_settled(nodes)
    lengths: dict[str, int] = {}

    def obstacle() -> str | None:
        # Publishers may go on, so the files are held against the lengths of one moment.
        if not lengths:
            reports = [node.get("/replicas") for node in nodes]
            lengths.update({chapter.folder: chapter.messages for chapter in needed_chapters(reports)})
        return _unrest(nodes) or _flaw(nodes, lengths)

    wait_for("all replicas are whole", obstacle)
