"""What a gateway costs."""

import random
import statistics
import time
from contextlib import ExitStack, closing
from dataclasses import replace

import loads
from harness.failures import Failure
from harness.waiting import wait_until
from harness.wire import MESSAGE, Connection
from loads import Load, Results
from servers import (
    HOST,
    Http,
    free_address,
    idle_cpu_percent,
    is_listening,
    listed_ports,
    port_of,
    running_cluster,
    running_node,
    running_process,
)
from settings import Settings
from tables import in_turn, number, print_head, print_row

# Seconds for which a consumer waits for its gateway.
ANSWER_SECONDS = 20


def subscribe(address: str) -> Connection:
    """A connection with RDY 1 to the channel `c` of the topic `t`."""
    connection = Connection((HOST, port_of(address)), timeout=ANSWER_SECONDS)
    connection.command("SUB t c")
    connection.send("RDY 1")
    return connection


def finish_next(consumer: Connection) -> None:
    frame = consumer.frame(ANSWER_SECONDS)
    if frame is None or frame[0] != MESSAGE:
        raise Failure(f"a consumer got {frame} instead of a message")
    # The id follows a timestamp of 8 bytes and a count of attempts of 2.
    consumer.send(f"FIN {frame[1][10:26].decode()}")


def through_gateways(settings: Settings, load: Load) -> list[Results]:
    """The results of a load at a node itself, at its own gateway, and at a gateway in another process."""
    own = free_address()
    other = free_address()
    with running_node(settings.grapevine, [f"-gateway-tcp-address={own}"]) as node:
        flags = [f"-gateway-tcp-address={other}", "-gateway-http-address=", f"-nsqd-tcp-address={node.tcp}"]
        with running_process([settings.grapevine.path, "gateway", *flags]) as gateway:
            gateway.wait_until("the gateway listens", lambda: is_listening(other))

            def measure(address: str) -> Results:
                routed = replace(load, bench_flags=(f"-nsqd-tcp-address={address}",))
                return loads.put_load(settings.grapevine.path, [node], routed, settings.seconds / 2)

            return in_turn([node.tcp, own, other], settings.rounds, measure)


def print_rates(label: str, name: str, measured: list[Results]) -> None:
    direct, *gateways = measured
    print_row(label, *(f"{results[name] / direct[name] * 100:.0f} %" for results in gateways))


def single_messages_ms(settings: Settings, count: int) -> list[float]:
    """The time from the start of each `/pub` at a random one of 50 nodes until a client with RDY 1 has it."""
    address = free_address()
    with running_cluster(settings.grapevine, 50, first_flags=[f"-gateway-tcp-address={address}"]) as nodes:
        for node in nodes:
            node.create("t", "c")
        wait_until("the gateway knows the topic", lambda: len(listed_ports(nodes[0], "/lookup?topic=t")) == len(nodes))
        with closing(subscribe(address)) as consumer:
            # Until the gateway has subscribed at every node.
            time.sleep(settings.seconds)
            times = []
            for node in random.choices(nodes, k=count):
                with closing(Http(node.http)) as connection:
                    started = time.monotonic()
                    connection.post("/pub?topic=t", b"x" * 200)
                    finish_next(consumer)
                    times.append((time.monotonic() - started) * 1000)
            return times


def print_idle_clients(settings: Settings) -> None:
    count = settings.scaled(900)
    address = free_address()
    with ExitStack() as stack:
        nodes = stack.enter_context(
            running_cluster(settings.grapevine, 20, first_flags=[f"-gateway-tcp-address={address}"])
        )
        for node in nodes:
            node.create("t", "c")
        watched = nodes[:2]
        before = [node.resident_mb() for node in watched]
        for _ in range(count):
            stack.enter_context(closing(subscribe(address)))
        time.sleep(settings.seconds)
        # Shorter than the two heartbeats after which a client that does not answer is dropped.
        cpu = idle_cpu_percent(watched, min(2.5 * settings.seconds, 20))
        grown = [node.resident_mb() - start for node, start in zip(watched, before, strict=True)]
    print_head(f"{count} idle clients, 20 nodes", "The gateway's node", "Another node")
    print_row("added resident memory, MB", *map(number, grown))
    print_row("CPU %", *map(number, cpu))


def gateway(settings: Settings) -> None:
    print_head("Workload", "Gateway in the node", "Separate `grapevine gateway`")
    batches = through_gateways(settings, loads.BATCHES)
    print_rates("publishes in batches of 200, of the direct rate", "publish_rate", batches)
    print_rates("consuming, of the direct rate", "consume_rate", batches)
    print_rates("publishes one at a time, of the direct rate", "publish_rate", through_gateways(settings, loads.SINGLE))
    direct, *gateways = through_gateways(settings, loads.LATENCY)
    added = [f"{(results['p50_us'] - direct['p50_us']) / 1000:.2f} ms" for results in gateways]
    print_row("latency at 10,000 a second, added to the median", *added)

    count = settings.scaled(400)
    times = single_messages_ms(settings, count)
    print_head("RDY 1 and 50 nodes", "Median", "Slowest")
    label = f"ms from `/pub` at a random node to the client, {count} messages"
    print_row(label, number(statistics.median(times)), number(max(times)))

    print_idle_clients(settings)
