"""Publishers and consumers that reconnect at once, and write everything into a ledger."""

import json
import random
import socket
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from http.client import HTTPException

from harness.ledger import Ledger
from harness.wire import MESSAGE, Address, Connection, request

TOPIC = "orders"
# The channels, named by the way of their consumer.
GATEWAY, DIRECT = "gateway", "direct"

# Seconds between two attempts of a client, and between its checks for the end.
PAUSE = 0.1
# A publisher connects anew after this many messages, so that restarted nodes get some too.
MESSAGES_PER_CONNECTION = 10
PUBLISH_INTERVAL = 0.04
PUBLISHERS = 2
# DNS may still list a lookup that is gone. After this many seconds, a consumer asks another.
LOOKUP_TIMEOUT = 0.3
SILENCE_MS_MAX = 5000

# Runs until the event is set.
Client = Callable[[threading.Event], None]


@contextmanager
def running(*clients: Client) -> Iterator[None]:
    stop = threading.Event()
    threads = [threading.Thread(target=client, args=[stop]) for client in clients]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        stop.set()
        for thread in threads:
            thread.join()


def create_channels(http: Address, channels: list[str], topic: str = TOPIC) -> None:
    request(http, "POST", f"/topic/create?topic={topic}")
    for channel in channels:
        request(http, "POST", f"/channel/create?topic={topic}&channel={channel}")


def publish(connection: Connection, ledger: Ledger, padding: int, topic: str = TOPIC) -> None:
    with ledger.sending([ledger.new_message(topic, padding)], connection.address[0]) as (body,):
        connection.command(f"PUB {topic}", body)


def publish_many(address: Address, ledger: Ledger, count: int, padding: int, topic: str = TOPIC) -> None:
    with closing(Connection(address)) as connection:
        for _ in range(count):
            publish(connection, ledger, padding, topic)


def publishers(address: Address, ledger: Ledger) -> list[Client]:
    def run(stop: threading.Event) -> None:
        while not stop.wait(PAUSE):
            with suppress(OSError), closing(Connection(address)) as connection:
                for _ in range(MESSAGES_PER_CONNECTION):
                    publish(connection, ledger, padding=100)
                    time.sleep(PUBLISH_INTERVAL)

    return [run] * PUBLISHERS


def consume(address: Address, topic: str, channel: str, ledger: Ledger, stop: threading.Event) -> None:
    """Returns when the connection ends."""
    with suppress(OSError), closing(Connection(address)) as connection:
        connection.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, SILENCE_MS_MAX)
        connection.command(f"SUB {topic} {channel}")
        connection.send("RDY 100")
        while not stop.is_set():
            frame = connection.frame(PAUSE)
            if frame is None:
                # A pod that is gone sends no reset. Data that it does not acknowledge ends the connection.
                connection.send("NOP")
            elif frame[0] == MESSAGE:
                # The frame begins with a timestamp.
                attempts, name, body = int.from_bytes(frame[1][8:10]), frame[1][10:26].decode(), frame[1][26:]
                message = ledger.receive((topic, channel), body, attempts, address[0])
                if message is not None:
                    ledger.finish((topic, channel), message)
                connection.send(f"FIN {name}")


def gateway_consumer(address: Address, ledger: Ledger, topic: str = TOPIC, channel: str = GATEWAY) -> Client:
    def run(stop: threading.Event) -> None:
        while not stop.wait(PAUSE):
            consume(address, topic, channel, ledger, stop)

    return run


def look_up(lookup: Address) -> list[Address]:
    """The nodes of the topic, by one of the addresses of `lookup`. Empty if that does not answer."""
    try:
        host = random.choice(socket.gethostbyname_ex(lookup[0])[2])
        url = f"http://{host}:{lookup[1]}/lookup?topic={TOPIC}"
        with urllib.request.urlopen(url, timeout=LOOKUP_TIMEOUT) as answer:
            return [(node["broadcast_address"], node["tcp_port"]) for node in json.load(answer)["producers"]]
    except (OSError, HTTPException):
        return []


def direct_consumer(lookup: Address, ledger: Ledger) -> Client:
    """Connects to each node at the address that it announces, as stock clients do. It only polls more often."""

    def run(stop: threading.Event) -> None:
        threads: dict[Address, threading.Thread] = {}
        while not stop.wait(PAUSE):
            for node in look_up(lookup):
                if node not in threads or not threads[node].is_alive():
                    threads[node] = threading.Thread(target=consume, args=[node, TOPIC, DIRECT, ledger, stop])
                    threads[node].start()
        for thread in threads.values():
            thread.join()

    return run
