"""Passes each job to a mail service."""

import asyncio
import json
import logging
import os

from grapevine import Hopeless, Worker
from tornado.httpclient import AsyncHTTPClient

TOPIC = os.environ.get("TOPIC", "emails")
MAIL_URL = os.environ["MAIL_URL"]


async def send_mail(body: bytes) -> None:
    try:
        job_id = str(json.loads(body)["id"])
    except (ValueError, KeyError, TypeError):
        raise Hopeless("the job is not a JSON object with an id") from None
    # A job can come twice. The service recognises that by the key.
    headers = {"Content-Type": "application/json", "Idempotency-Key": job_id}
    response = await AsyncHTTPClient().fetch(
        MAIL_URL, method="POST", headers=headers, body=body, request_timeout=300, raise_error=False
    )
    if response.code in (400, 422):
        raise Hopeless(response.body.decode(errors="replace"))
    response.rethrow()


if __name__ == "__main__":
    logging.basicConfig(format="%(message)s")
    logging.getLogger("grapevine").setLevel(logging.INFO)
    # By default, tornado sends only ten requests at a time.
    AsyncHTTPClient.configure(None, max_clients=12)
    worker = Worker(TOPIC, "send", send_mail, concurrency=12)
    asyncio.run(worker.run())
