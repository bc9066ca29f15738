"""What it costs a stock consumer to get its messages through a leg."""

import subprocess
import time
from functools import partial
from pathlib import Path

from harness.failures import Failure
from harness.waiting import wait_until
from servers import cpu_seconds, listed_ports, publish_in_batches, running_cluster
from settings import Settings
from tables import in_turn, number, print_head, print_row

MESSAGES = 400_000
BODY = b"x" * 200


def consume(settings: Settings, nsq_tail: Path, is_through_leg: bool) -> dict[str, float]:
    """Lets nsq_tail take a backlog: of the node that it has found, or of one that has got the topic since."""
    count = settings.scaled(MESSAGES)
    with running_cluster(settings.grapevine, 2) as nodes:
        found, late = nodes
        found.create("t", "c")
        wait_until("both nodes know the topic", lambda: len(listed_ports(late, "/lookup?topic=t")) == 1)
        command = [str(nsq_tail), "-topic=t", "-channel=c", f"-n={count}", f"-lookupd-http-address={found.http}"]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as consumer:
            try:
                wait_until("it has subscribed", lambda: found.channel("t", "c")["client_count"] == 1)
                source = late if is_through_leg else found
                source.create("t", "c")
                source.ask("POST", "/channel/pause", topic="t", channel="c")
                publish_in_batches(source, "t", [BODY] * count)
                cpu_before = cpu_seconds(nodes)
                began = time.monotonic()
                source.ask("POST", "/channel/unpause", topic="t", channel="c")
                wait_until("it has all messages", lambda: consumer.poll() is not None)
                seconds = time.monotonic() - began
            finally:
                consumer.kill()
        return {"rate": count / seconds, "cpu_us": (cpu_seconds(nodes) - cpu_before) / count * 1e6}


def legs(settings: Settings) -> None:
    if not settings.nsqd:
        raise Failure("this needs --nsqd, with nsq_tail beside it")
    measure = partial(consume, settings, settings.nsqd.path.with_name("nsq_tail"))
    results = in_turn([False, True], settings.rounds, measure)
    print_head("NSQ's `nsq_tail`", "Directly", "Through a leg")
    print_row("messages a second", *(number(it["rate"]) for it in results))
    print_row("CPU of both nodes, us/message", *(number(it["cpu_us"]) for it in results))
