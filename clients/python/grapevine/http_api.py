"""The requests for which NSQ's protocol has no command: finding, cancelling and rejecting a job."""

import asyncio
import json
import time
from collections.abc import Mapping
from contextlib import closing
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlencode

from tornado.httpclient import HTTPClientError
from tornado.simple_httpclient import SimpleAsyncHTTPClient

from .cluster import ATTEMPT_TIME, RETRY_PAUSE, Cluster, Gateway, log
from .errors import Refused, Unavailable

# A gateway may search for a job for 20 s.
REQUEST_TIME = 25.0
PROBE_TIME = 2.0


@dataclass
class Answer:
    status: int
    document: dict[str, Any]

    @property
    def code(self) -> str:
        return str(self.document.get("message", ""))

    def __str__(self) -> str:
        return f"{self.status} {self.code} {self.document.get('reason', '')}".strip()

    def check(self) -> None:
        if self.status != 200:
            raise Refused(str(self))


class Request:
    def __init__(self, path: str, query: Mapping[str, object]) -> None:
        self.target = f"{path}?{urlencode(query)}"
        # Whether an attempt has failed that a gateway may have carried out.
        self.is_in_doubt = False
        self.was_sent = False


class HttpApi:
    """Stays with one gateway until that fails."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._current = 0

    async def post(self, request: Request, seconds: float) -> Answer:
        """Repeats the request until its status is below 500."""
        deadline = time.monotonic() + seconds
        while True:
            index = self._current
            gateway = self._cluster.gateways[index]
            try:
                answer = await self._post_once(gateway, request)
                if answer.status < 500:
                    return answer
                failure = f"{gateway.address(gateway.http_port)}: {answer}"
            except (OSError, HTTPClientError, ValueError) as error:
                failure = f"{gateway.address(gateway.http_port)}: {error}"
            request.is_in_doubt = request.was_sent
            self._current = (index + 1) % len(self._cluster.gateways)
            if time.monotonic() > deadline:
                raise Unavailable(failure)
            log.warning("%s", failure)
            await asyncio.sleep(RETRY_PAUSE)

    async def is_ready(self, gateway: Gateway) -> bool:
        """Whether a load balancer would send clients to this gateway."""
        with closing(SimpleAsyncHTTPClient(force_instance=True)) as client:
            try:
                await client.fetch(
                    self._url(gateway, "/health/ready"),
                    ssl_options=self._cluster.tls,
                    request_timeout=PROBE_TIME,
                    follow_redirects=False,
                )
            except (OSError, HTTPClientError):
                return False
        return True

    def _url(self, gateway: Gateway, target: str) -> str:
        scheme = "https" if self._cluster.tls else "http"
        return f"{scheme}://{gateway.address(gateway.http_port)}{target}"

    async def _post_once(self, gateway: Gateway, request: Request) -> Answer:
        async def note_connection(_write: object) -> None:
            request.was_sent = True

        headers = {"Content-Length": "0"}
        if self._cluster.secret:
            headers["Authorization"] = f"Bearer {self._cluster.secret}"
        # The shared client sends only ten requests at a time, so the application's own could hold this one up.
        with closing(SimpleAsyncHTTPClient(force_instance=True)) as client:
            response = await client.fetch(
                self._url(gateway, request.target),
                method="POST",
                headers=headers,
                body_producer=note_connection,
                ssl_options=self._cluster.tls,
                connect_timeout=ATTEMPT_TIME,
                request_timeout=REQUEST_TIME,
                follow_redirects=False,
                raise_error=False,
            )
        is_json = response.body.startswith(b"{")
        return Answer(response.code, json.loads(response.body) if is_json else {})
