"""Where the gateways are, and what they ask of a client."""

import logging
import os
import re
import ssl
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from ipaddress import ip_address
from pathlib import Path

log = logging.getLogger("grapevine")

# Seconds for one attempt to connect or to publish, and between two attempts.
ATTEMPT_TIME = 5.0
RETRY_PAUSE = 0.5

_NAME = re.compile(r"[.a-zA-Z0-9_-]+(#ephemeral)?")


@dataclass(frozen=True)
class Gateway:
    host: str
    tcp_port: int
    http_port: int

    @classmethod
    def parse(cls, address: str) -> Gateway:
        parts = re.fullmatch(r"(\[[^\]]+\]|[^:\[\]/\s]+)(?::(\d+))?(?::(\d+))?", address.strip())
        if parts:
            tcp_port = int(parts[2] or 4155)
            http_port = int(parts[3] or tcp_port + 1)
            if 0 < tcp_port < 65536 and 0 < http_port < 65536:
                return cls(parts[1].strip("[]"), tcp_port, http_port)
        raise ValueError(f"the gateway {address!r} is not HOST, HOST:PORT or HOST:PORT:HTTP_PORT")

    def __str__(self) -> str:
        return f"[{self.host}]:{self.tcp_port}" if ":" in self.host else f"{self.host}:{self.tcp_port}"


class Cluster:
    """The settings that publishers and workers share.

    `gateways`, `ca_file`, `secret` and `allow_unencrypted_secret` default to the variables GATEWAYS, CA_FILE,
    SECRET_FILE and ALLOW_UNENCRYPTED_SECRET. Without those, they suit `grapevine cluster`. A `ca_file` demands TLS, and
    `cert_file` and `key_file` are for mutual TLS. `retry_time` is the seconds for which a publisher repeats a request.
    """

    def __init__(
        self,
        gateways: Sequence[str] | str | None = None,
        *,
        ca_file: str | None = None,
        cert_file: str | None = None,
        key_file: str | None = None,
        secret: str | None = None,
        allow_unencrypted_secret: bool = False,
        retry_time: float = 60,
    ) -> None:
        gateways = gateways or os.environ.get("GATEWAYS") or "127.0.0.1"
        if isinstance(gateways, str):
            gateways = gateways.split(",")
        self.gateways = [Gateway.parse(address) for address in gateways]
        self.ca_file = ca_file or os.environ.get("CA_FILE") or None
        self.cert_file = cert_file
        self.key_file = key_file
        self.secret = secret or _read_secret()
        self.allow_unencrypted_secret = allow_unencrypted_secret or os.environ.get("ALLOW_UNENCRYPTED_SECRET") == "1"
        self.retry_time = retry_time

        if not isinstance(self.secret, str | None):
            raise TypeError("the secret must be text")
        if cert_file and not self.ca_file:
            raise ValueError("cert_file needs a ca_file")
        if self.ca_file:
            self.tls = ssl.create_default_context(cafile=self.ca_file)
        if cert_file:
            self.tls.load_cert_chain(cert_file, key_file)

    @cached_property
    def tls(self) -> ssl.SSLContext:
        """Without a CA file it has the system's CAs, which take long to read."""
        return ssl.create_default_context()

    def secret_for(self, peer: str, *, is_encrypted: bool) -> str:
        """The secret for a gateway that asks for it, at the IP address `peer`."""
        if not (is_encrypted or self.allow_unencrypted_secret or ip_address(peer).is_loopback):
            raise ConnectionError(
                "the gateway wants the secret but offers no TLS; ALLOW_UNENCRYPTED_SECRET=1 would send it anyway"
            )
        return self.secret or ""


def is_name(text: str) -> bool:
    """Whether a topic or a channel may have this name. pynsq's own check lets a final newline pass."""
    return len(text) <= 64 and _NAME.fullmatch(text) is not None


def _read_secret() -> str | None:
    path = os.environ.get("SECRET_FILE")
    # The file may end in a newline, which is not a part of the secret.
    return Path(path).read_text().strip() if path else None
