"""The requests for which NSQ's protocol has no command: finding, cancelling and rejecting a job.

They block. `http.client` follows no redirect and uses no proxy, and it tells which address it has reached.
"""

import json
import time
from collections.abc import Callable, Mapping
from contextlib import closing
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Any
from urllib.parse import urlencode

from .cluster import ATTEMPT_TIME, Cluster, Gateway
from .errors import Refused
from .rotation import Rotation
from .threads import Threads

# A gateway may search for a job for 20 s.
REQUEST_TIME = 25.0
PROBE_TIME = 2.0
ANSWER_BYTES_MAX = 16 << 20

_requesters = Threads(64)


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


class HttpApi:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.rotation = Rotation(cluster)
        # What the answers of gateways have said.
        self.with_tls = set(cluster.gateways if cluster.ca_file else ())
        self.wanting_secret: set[Gateway] = set()

    def connect(self, gateway: Gateway, seconds: float) -> HTTPConnection:
        """If an old connection failed, nobody would know whether the gateway has got the request."""
        connection = HTTPConnection(gateway.host, gateway.http_port, timeout=seconds)
        if gateway in self.with_tls:
            connection = HTTPSConnection(gateway.host, gateway.http_port, timeout=seconds, context=self.cluster.tls)
        connection.connect()
        return connection

    async def is_ready(self, gateway: Gateway) -> bool:
        """Whether a load balancer would send clients to this gateway."""

        def probe() -> bool:
            try:
                with closing(self.connect(gateway, PROBE_TIME)) as connection:
                    connection.request("GET", "/health/ready")
                    return connection.getresponse().status == 200
            except (OSError, HTTPException):
                return False

        return await _requesters.run(probe)


class Call:
    """One request, with its repetitions for up to `seconds`."""

    def __init__(self, api: HttpApi, seconds: float) -> None:
        # Whether an attempt has failed that a gateway may have carried out.
        self.is_in_doubt = False
        self._api = api
        self._deadline = time.monotonic() + seconds

    async def in_thread[T](self, function: Callable[..., T], *arguments: object) -> T:
        """Runs a function whose first argument is this call."""
        try:
            return await _requesters.run(lambda: function(self, *arguments))
        finally:
            # A caller that was cancelled wants no repetitions.
            self._deadline = 0

    def post(self, path: str, query: Mapping[str, object]) -> Answer:
        """Repeats the request until its status is below 500."""
        target = f"{path}?{urlencode(query)}"
        return self._api.rotation.repeat(
            lambda gateway: self._attempt(gateway, target), lambda: time.monotonic() > self._deadline
        )

    def _attempt(self, gateway: Gateway, target: str) -> Answer:
        """Sends the secret only after the gateway has asked for it, and with TLS if the gateway has that."""
        api = self._api
        has_tls, has_secret = gateway in api.with_tls, gateway in api.wanting_secret
        answer = self._send(gateway, target, has_secret)
        if api.cluster.secret and answer.code == "TLS_REQUIRED" and not has_tls:
            api.with_tls.add(gateway)
            return self._attempt(gateway, target)
        if api.cluster.secret and answer.status == 401 and not has_secret:
            api.wanting_secret.add(gateway)
            return self._attempt(gateway, target)
        return answer

    def _send(self, gateway: Gateway, target: str, has_secret: bool) -> Answer:
        cluster = self._api.cluster
        with closing(self._api.connect(gateway, ATTEMPT_TIME)) as connection:
            # A gateway that has TLS then says so, also where that is optional.
            headers = {"X-NSQ-TLS": "required"} if cluster.secret else {}
            if has_secret:
                peer = connection.sock.getpeername()[0]
                secret = cluster.secret_for(peer, is_encrypted=isinstance(connection, HTTPSConnection))
                headers["Authorization"] = f"Bearer {secret}"
            connection.sock.settimeout(REQUEST_TIME)
            try:
                connection.request("POST", target, headers=headers)
                response = connection.getresponse()
                body = response.read(ANSWER_BYTES_MAX)
                answer = Answer(response.status, json.loads(body) if body.startswith(b"{") else {})
                if answer.status >= 500:
                    raise ConnectionError(str(answer))
            except (OSError, HTTPException, json.JSONDecodeError) as error:
                self.is_in_doubt = True
                raise ConnectionError(str(error)) from error
        return answer
