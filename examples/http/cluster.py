"""Sends HTTPS requests to whichever gateway works. It needs only Python's standard library."""

import logging
import os
import ssl
import time
from contextlib import closing
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from urllib.parse import urlencode

TOPIC = os.environ.get("TOPIC", "emails")
CHANNEL = "send"

GATEWAYS = os.environ["GATEWAYS"].split(",")
TLS = ssl.create_default_context(cafile=os.environ["CA_FILE"])
# The file may end in a newline, which is not a part of the secret.
SECRET = Path(os.environ["SECRET_FILE"]).read_text().strip()


class Refused(Exception):
    """The status is 4xx, so another gateway would say the same."""


class Unavailable(Exception):
    """No gateway has answered with success. One of them may still have carried the request out."""


class Cluster:
    """Stays with one gateway until that fails."""

    def __init__(self) -> None:
        self.current = 0

    def post(self, path: str, query: dict[str, str], body: bytes = b"") -> bytes:
        """Tries each gateway once."""
        first = self.current
        for step in range(len(GATEWAYS)):
            index = (first + step) % len(GATEWAYS)
            try:
                answer = post_once(GATEWAYS[index], f"{path}?{urlencode(query)}", body)
            except (OSError, HTTPException) as error:
                logging.warning("%s: %s", GATEWAYS[index], error)
                time.sleep(0.5)
            else:
                self.current = index
                return answer
        raise Unavailable(f"{path} has failed at all gateways")


def post_once(host: str, target: str, body: bytes) -> bytes:
    # The timeout must be longer than the `wait` of a take.
    with closing(HTTPSConnection(host, 4156, context=TLS, timeout=10)) as connection:
        connection.request("POST", target, body, {"Authorization": f"Bearer {SECRET}"})
        response = connection.getresponse()
        answer = response.read()
    if response.status == 200:
        return answer
    text = f"{response.status} {answer.decode(errors='replace')}"
    raise Refused(text) if response.status < 500 else HTTPException(text)
