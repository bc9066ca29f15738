"""Passes each job to a mail service, with pynsq. docs/workers.md explains it step by step."""

import asyncio
import json
import logging
import os
import signal
from urllib.parse import urlencode

import nsq  # type: ignore[import-untyped]
from settings import CA_FILE, CHANNEL, CONNECTION, GATEWAYS, SECRET, TOPIC
from tornado.httpclient import AsyncHTTPClient, HTTPClientError

MAIL_URL = os.environ["MAIL_URL"]
CONCURRENCY = 12

log = logging.getLogger("worker")
running: set[asyncio.Task[None]] = set()


class Hopeless(Exception):
    """The job would fail in the same way at every attempt."""


def job_id(body: bytes) -> str:
    try:
        return str(json.loads(body)["id"])
    except (ValueError, KeyError, TypeError):
        raise Hopeless("the job is not a JSON object with an id") from None


async def send_mail(body: bytes) -> None:
    headers = {"Content-Type": "application/json", "Idempotency-Key": job_id(body)}
    response = await AsyncHTTPClient().fetch(
        MAIL_URL, method="POST", headers=headers, body=body, request_timeout=300, raise_error=False
    )
    if response.code in (400, 422):
        raise Hopeless(response.body.decode(errors="replace"))
    response.rethrow()


async def reject(message: nsq.Message, reason: str) -> None:
    # A reason may have 1,024 bytes, and a character has up to four.
    query = urlencode({"topic": TOPIC, "channel": CHANNEL, "id": message.id, "reason": reason[:256]})
    headers = {"Authorization": f"Bearer {SECRET}"}
    for host in GATEWAYS:
        url = f"https://{host}:4156/message/reject?{query}"
        try:
            await AsyncHTTPClient().fetch(url, method="POST", body="", headers=headers, ca_certs=CA_FILE)
            return
        except (OSError, HTTPClientError) as error:
            log.warning("%s: %s", host, error)
    raise ConnectionError("no gateway has accepted the rejection")


async def work(message: nsq.Message) -> None:
    try:
        await send_mail(message.body)
        log.info("%s is done", message.id.decode())
    except Hopeless as error:
        await reject(message, str(error))
        log.info("%s is rejected: %s", message.id.decode(), error)


async def keep_touching(message: nsq.Message) -> None:
    while True:
        await asyncio.sleep(5)
        message.touch()


async def handle(message: nsq.Message) -> None:
    touching = asyncio.create_task(keep_touching(message))
    try:
        await work(message)
    except Exception as error:
        log.warning("%s failed in attempt %d: %s", message.id.decode(), message.attempts, error)
        # The channel's policy chooses the delay. pynsq's backoff would pause all other jobs.
        message.requeue(delay=0, backoff=False)
    else:
        message.finish()
    finally:
        touching.cancel()


def start(message: nsq.Message) -> None:
    message.enable_async()
    task = asyncio.create_task(handle(message))
    running.add(task)
    task.add_done_callback(running.discard)


async def main() -> None:
    # By default, tornado sends only ten requests at a time.
    AsyncHTTPClient.configure(None, max_clients=100)
    reader = nsq.Reader(
        TOPIC,
        CHANNEL,
        message_handler=start,
        lookupd_http_addresses=[f"http://{host}:4156" for host in GATEWAYS],
        # By default, a worker that has lost its gateway waits for up to a minute.
        lookupd_poll_interval=5,
        max_in_flight=CONCURRENCY,
        # By default, pynsq discards a job after five attempts.
        max_tries=0,
        msg_timeout=20,
        **CONNECTION,
    )

    stopping = asyncio.Event()
    for number in signal.SIGTERM, signal.SIGINT:
        asyncio.get_running_loop().add_signal_handler(number, stopping.set)
    await stopping.wait()

    reader.set_max_in_flight(0)
    log.info("stopping")
    # Jobs may still be on their way, and pynsq does not say when the last one has arrived.
    await asyncio.sleep(0.5)
    if running:
        await asyncio.wait(running, timeout=30)
    reader.close()


if __name__ == "__main__":
    logging.basicConfig(format="%(message)s")
    log.setLevel(logging.INFO)
    asyncio.run(main())
