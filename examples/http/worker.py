"""Passes each job to a mail service, without an NSQ library. It works on one job at a time."""

import base64
import json
import logging
import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import dataclass
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from cluster import CHANNEL, TOPIC, Cluster, Refused, Unavailable

MAIL_URL = os.environ["MAIL_URL"]

cluster = Cluster()
stopping = threading.Event()


@dataclass
class Message:
    receipt: str
    id: str
    attempts: int
    body: bytes


class Hopeless(Exception):
    """The job would fail in the same way at every attempt."""


def job_id(body: bytes) -> str:
    try:
        return str(json.loads(body)["id"])
    except (ValueError, KeyError, TypeError):
        raise Hopeless("the job is not a JSON object with an id") from None


def send_mail(body: bytes) -> None:
    # A job can come twice. The service recognises that by the key.
    headers = {"Content-Type": "application/json", "Idempotency-Key": job_id(body)}
    try:
        urlopen(Request(MAIL_URL, body, headers), timeout=300).close()
    except HTTPError as error:
        if error.code in (400, 422):
            raise Hopeless(error.read().decode(errors="replace")) from None
        raise


def take() -> Message | None:
    # It takes only one job, because a crash would cost every job of a batch an attempt.
    query = {"topic": TOPIC, "channel": CHANNEL, "wait": "5s", "timeout": "20s", "encoding": "base64"}
    try:
        messages = json.loads(cluster.post("/message/take", query))["messages"]
    except Unavailable:
        return None
    if not messages:
        return None
    taken = messages[0]
    return Message(taken["receipt"], taken["id"], taken["attempts"], base64.b64decode(taken["body"]))


def answer(verb: str, message: Message, **query: str) -> None:
    try:
        cluster.post(f"/message/{verb}", {"receipt": message.receipt, **query})
    except (Refused, Unavailable) as error:
        # Nothing is lost: a job without an answer comes again after its timeout.
        logging.warning("cannot %s %s: %s", verb, message.id, error)


def handle(message: Message) -> None:
    with ThreadPoolExecutor(1) as pool:
        job = pool.submit(send_mail, message.body)
        while wait([job], timeout=5).not_done:
            answer("touch", message)
    try:
        job.result()
    except Hopeless as error:
        # A reason may have 1,024 bytes, and a character has up to four.
        answer("reject", message, reason=str(error)[:256])
        logging.info("%s is rejected: %s", message.id, error)
    except Exception as error:
        # The channel's policy chooses the delay.
        answer("requeue", message)
        logging.warning("%s failed in attempt %d: %s", message.id, message.attempts, error)
    else:
        answer("finish", message)
        logging.info("%s is done", message.id)


def stop(_number: int, _frame: object) -> None:
    stopping.set()
    logging.info("stopping")


def main() -> None:
    logging.basicConfig(format="%(message)s", level=logging.INFO)
    signal.signal(signal.SIGTERM, stop)
    signal.signal(signal.SIGINT, stop)
    while not stopping.is_set():
        if message := take():
            handle(message)


if __name__ == "__main__":
    main()
