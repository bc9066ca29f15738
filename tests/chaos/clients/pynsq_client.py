"""The client of ../one-queue that uses pynsq. ../stock.py describes its arguments and its output."""

import argparse
import asyncio
import json
import logging
import random
import time

import nsq
from tornado.ioloop import IOLoop

TOPIC = "orders"
# Messages of a key that are published without a pause, so that they wait for each other.
BURST = 5
WORKERS = 20


async def publish(writer: nsq.Writer, key: int, number: int) -> None:
    """Repeats a publish until it is acknowledged."""
    body = json.dumps({"key": key, "number": number}).encode()
    while True:
        began = time.time()
        answer = asyncio.get_running_loop().create_future()
        writer.pub(TOPIC, body, lambda _, data, answer=answer: answer.done() or answer.set_result(data))
        if await answer == b"OK":
            return
        print("failed", key, number, began, time.time())
        await asyncio.sleep(0.05)


async def work(worker: int, writers: list[nsq.Writer], options: argparse.Namespace) -> None:
    start = time.monotonic()
    for first in range(0, options.per_key, BURST):
        for key in range(worker, options.keys, WORKERS):
            share = (first + BURST * key / options.keys) / options.per_key
            await asyncio.sleep(start + share * options.seconds - time.monotonic())
            for number in range(first, min(first + BURST, options.per_key)):
                await publish(writers[number % len(writers)], options.first_key + key, number)
                await publish(writers[(number + 1) % len(writers)], options.first_key + key, number)
                print("published", options.first_key + key, number)


def handle(message: nsq.Message) -> None:
    began = time.time()
    body = json.loads(message.body)
    message.enable_async()

    def finish() -> None:
        print("handled", body["key"], body["number"], began, time.time(), message.id.decode())
        message.finish()

    IOLoop.current().call_later(random.random() / 100, finish)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ["address", "lookup", "channel"]:
        parser.add_argument(f"--{name}", required=True)
    for name in ["first-key", "keys", "per-key"]:
        parser.add_argument(f"--{name}", type=int, required=True)
    parser.add_argument("--seconds", type=float, required=True)
    options = parser.parse_args()
    logging.basicConfig(level=logging.WARNING)

    lookups = [f"http://{options.lookup}"]
    nsq.Reader(
        TOPIC,
        options.channel,
        message_handler=handle,
        lookupd_http_addresses=lookups,
        lookupd_poll_interval=1,
        max_in_flight=50,
        max_tries=0,
    )
    # The load balancer gives each connection another node.
    writers = [nsq.Writer([options.address], reconnect_interval=0.2) for _ in range(5)]
    for worker in range(WORKERS):
        IOLoop.current().call_later(0.5, work, worker, writers, options)
    nsq.run()


if __name__ == "__main__":
    main()
