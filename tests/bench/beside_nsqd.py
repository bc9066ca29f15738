"""The sections that compare Grapevine with NSQ's own programs."""

import subprocess
import tempfile
import time
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import loads
from harness.failures import Failure
from loads import Load, Results
from servers import Program, publish_in_batches, running_node, running_process, unfinished
from settings import Settings
from tables import in_turn, number, print_head, print_row, ratio


@dataclass(frozen=True)
class Rows:
    """The rows that one load fills: the label of each, by the name of its result."""

    load: Load
    labels: dict[str, str]
    # The tail of latency varies much more than CPU time does.
    extra_rounds: int = 0


def queue_labels(title: str) -> dict[str, str]:
    return {
        "publish_cpu_us": f"{title}: publish CPU us/message",
        "publish_rate": "... publish messages/s",
        "consume_cpu_us": "... consume CPU us/message",
        "consume_rate": "... consume messages/s",
    }


def large_labels(title: str) -> dict[str, str]:
    return {"publish_cpu_us": f"PUBs of 100 KB, {title}: CPU us/message", "publish_rate": "... messages/s"}


def publisher_labels(count: int) -> dict[str, str]:
    return {
        "publish_cpu_us": f"{count} connections, one PUB at a time: CPU us/message",
        "threads": "... threads",
        "peak_mb": "... resident memory, MB",
    }


def fsync_labels(count: int) -> dict[str, str]:
    return {
        "publish_cpu_us": f"`-durability=fsync`, {count} connections: CPU us/message",
        "publish_rate": "... messages/s",
    }


def latency_labels(title: str, prefix: str = "") -> dict[str, str]:
    return {f"{prefix}p50_us": f"{title}: p50 us", f"{prefix}p99_us": "... p99 us", f"{prefix}p999_us": "... p99.9 us"}


TABLE = [
    Rows(loads.BATCHES, queue_labels("batches of 200, in memory") | {"memory_bytes": "... memory, bytes/message"}),
    Rows(loads.BATCHES_ON_DISK, queue_labels("batches of 200, all on disk")),
    Rows(
        loads.FAN_OUT,
        {
            "publish_cpu_us": "into 8 channels: publish CPU us/message",
            "consume_cpu_us": "... consume CPU us/message",
            "memory_bytes": "... memory, bytes/message",
        },
    ),
    Rows(loads.RDY_1, {"consume_cpu_us": "consuming with RDY 1: CPU us/message"}),
    Rows(loads.SINGLE, {"publish_cpu_us": "one PUB at a time: CPU us/message"}),
    Rows(loads.PIPELINED, {"publish_cpu_us": "100 PUBs in flight: CPU us/message"}),
    Rows(loads.large("memory"), large_labels("nsqd in memory")),
    Rows(loads.large("disk"), large_labels("nsqd's disk queue")),
    Rows(loads.HTTP, {"publish_cpu_us": "`POST /pub`, 16 connections: CPU us/message"}),
    Rows(loads.publishers(64), publisher_labels(64)),
    Rows(loads.publishers(256), publisher_labels(256)),
    Rows(loads.publishers(1000), publisher_labels(1000) | {"memory_kb": "... KB for each idle connection"}),
    Rows(loads.fsync(2), fsync_labels(2)),
    Rows(loads.fsync(64), fsync_labels(64)),
    Rows(
        loads.TOPICS,
        {
            "make_ms": "1000 topics: ms to create one",
            "idle_cpu_percent": "... idle CPU %",
            "publish_cpu_us": "... publish to all in turn: CPU us/message",
            "memory_kb": "... KB each",
        },
    ),
]

LATENCY_TABLE = [
    Rows(loads.LATENCY, latency_labels("10,000 a second"), extra_rounds=2),
    Rows(
        loads.LATENCY_UNBUFFERED,
        latency_labels("the same with `-client-opt=output_buffer_size,-1`")
        | latency_labels("the echo baseline in those rounds", "echo_"),
        extra_rounds=2,
    ),
]


def measure(settings: Settings, load: Load, program: Program) -> Results:
    results = loads.measure(settings.grapevine.path, program, load, settings.seconds)
    if "memory_bytes" in results:
        results["memory_kb"] = results["memory_bytes"] / 1000
    return results


def print_table(settings: Settings, title: str, table: list[Rows]) -> None:
    print_head(title, "nsqd", "Grapevine", "Grapevine / nsqd")
    for rows in table:
        programs = [settings.grapevine]
        # nsqd has none of Grapevine's own flags.
        if settings.nsqd and not rows.load.node_flags:
            programs.append(settings.nsqd)
        results = in_turn(programs, settings.rounds + rows.extra_rounds, partial(measure, settings, rows.load))
        for name, label in rows.labels.items():
            ours = results[0][name]
            theirs = results[1][name] if len(results) > 1 else None
            print_row(label, number(theirs), number(ours), ratio(ours, theirs))


def workloads(settings: Settings) -> None:
    print_table(settings, "Workload", TABLE)


def latency(settings: Settings) -> None:
    print_table(settings, "Latency", LATENCY_TABLE)


def lost_by_kill(settings: Settings, program: Program, count: int) -> int:
    with running_node(program) as node:
        node.create("t", "c")
        lines = "".join(f"{line}\n" for line in range(count))
        to_nsq = [str(settings.grapevine.path), "to_nsq", "-topic=t", f"-nsqd-tcp-address={node.tcp}"]
        subprocess.run(to_nsq, input=lines, text=True, capture_output=True, check=True)
        node.kill()
        node.start()
        # A message that moves from the topic to the channel can be missing from both counts.
        time.sleep(settings.seconds / 2)
        return count - unfinished(node, "t")


def kill(settings: Settings) -> None:
    count = settings.scaled(100_000)
    theirs = f"{lost_by_kill(settings, settings.nsqd, count):,}" if settings.nsqd else "-"
    ours = f"{lost_by_kill(settings, settings.grapevine, count):,}"
    print_head("Result", "nsqd", "Grapevine")
    print_row(f"acknowledged messages lost by `kill -9`, of {count:,}", theirs, ours)


def tool_cpu(settings: Settings, words: list[str], launcher: list[str | Path]) -> Results:
    """The CPU time of a tool from its start until it has emptied a channel."""
    count = settings.scaled(300_000)
    with running_node(settings.grapevine) as node, tempfile.TemporaryDirectory() as folder:
        node.create("source", "c")
        publish_in_batches(node, "source", [b"x" * 200] * count)
        flags = ["-topic=source", "-channel=c", f"-nsqd-tcp-address={node.tcp}", *words[1:]]
        if words[0] == "nsq_to_file":
            flags.append(f"-output-dir={folder}")
        else:
            flags += [f"-destination-nsqd-tcp-address={node.tcp}", "-destination-topic=copy"]
        with running_process([*launcher, *flags]) as tool:
            # The official nsq_to_file finishes its last messages only at its next sync, up to 30 s later.
            tool.wait_until("the tool has taken all messages", lambda: unfinished(node, "source") < 200)
            return {"cpu_us": tool.cpu_seconds() * 1e6 / count}


def tools(settings: Settings) -> None:
    print_head("Tool", "NSQ, us/message", "Grapevine, us/message")
    for words in (["nsq_to_file"], ["nsq_to_file", "-gzip"], ["nsq_to_nsq"]):
        launchers: list[list[str | Path]] = [[settings.grapevine.path, words[0]]]
        if settings.nsqd:
            official = settings.nsqd.path.with_name(words[0])
            if not official.is_file():
                raise Failure(f"{official} is missing: the official tools must be beside nsqd")
            launchers.append([official])
        results = in_turn(launchers, settings.rounds, partial(tool_cpu, settings, words))
        theirs = results[1]["cpu_us"] if settings.nsqd else None
        print_row(f"`{' '.join(words)}`", number(theirs), number(results[0]["cpu_us"]))
