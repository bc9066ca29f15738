"""What the package says to a gateway, and what the answers mean. Nothing here waits.

pynsq encodes the commands. Its connections are not used, because they send the secret whether or not TLS has begun.
"""

import json
import math
import re
import socket
import struct
from collections.abc import Iterator
from dataclasses import dataclass
from decimal import Decimal
from typing import NamedTuple

import nsq  # type: ignore[import-untyped]

from .cluster import ATTEMPT_TIME, Cluster, is_name
from .errors import QueueFull, Refused

RESPONSE, ERROR, MESSAGE = range(3)
HEARTBEAT = b"_heartbeat_"

_FRAME_HEAD = struct.Struct(">II")
_FRAME_BYTES_MAX = 1 << 30
# In characters. A gateway closes the connection at a line of 16 KiB, and does not say why.
_KEY_AND_ID_MAX = 4000
# Bytes per second. A link that is slower counts as dead.
_RATE_MIN = 32 * 1024

# Every gateway would give the same answer.
_REFUSAL = re.compile(r"E_BAD_|E_INVALID|E_UNAUTHORIZED|E_AUTH_(?!FAILED .*no auth server has answered)")
# A full disk concerns only one node.
_FULL_QUEUE = re.compile(r"E_.?PUB_FAILED .*(?<!-max-disk-bytes) is full$")
_SPACE_OR_CONTROL = re.compile(r"[\x00-\x20]")


class Frames:
    """Splits what a gateway sends."""

    def __init__(self) -> None:
        self._bytes = bytearray()

    def feed(self, data: bytes) -> Iterator[tuple[int, bytes]]:
        """Yields the kind and the content of each frame that is complete."""
        self._bytes += data
        while len(self._bytes) >= _FRAME_HEAD.size:
            size, kind = _FRAME_HEAD.unpack_from(self._bytes)
            if size > _FRAME_BYTES_MAX or kind > MESSAGE:
                raise ConnectionError("the server does not speak NSQ's protocol")
            end = 4 + size
            if len(self._bytes) < end:
                return
            content = bytes(self._bytes[_FRAME_HEAD.size : end])
            del self._bytes[:end]
            yield kind, content


def greeting(cluster: Cluster) -> bytes:
    """Leaves the heartbeats and the timeout of jobs to the gateway, so a handler may block as long as with pynsq."""
    host = socket.gethostname()
    settings = {
        "client_id": host.partition(".")[0],
        "hostname": host,
        "user_agent": "grapevine-python",
        "feature_negotiation": True,
        "precise_errors": True,
        "tls_v1": bool(cluster.ca_file or cluster.secret),
    }
    command: bytes = nsq.identify(settings)
    return b"  V2" + command


@dataclass(frozen=True)
class Terms:
    """The answer to the greeting."""

    has_tls: bool
    # The command with the secret, if the gateway wants that.
    auth: bytes | None
    credit_max: int
    # In seconds.
    job_timeout: float

    @classmethod
    def accept(cls, answer: bytes, cluster: Cluster, peer: str) -> Terms:
        """Raises an error unless the connection to the IP address `peer` may go on."""
        try:
            offer = json.loads(answer)
        except ValueError:
            raise ConnectionError("the server does not answer as a gateway") from None
        if cluster.ca_file and not offer["tls_v1"]:
            raise ConnectionError("the gateway offers no TLS, which a CA file needs")
        auth = None
        if offer["auth_required"]:
            if not cluster.secret:
                raise Refused("E_AUTH_FIRST the gateway needs a secret")
            auth = nsq.protocol.auth(cluster.secret_for(peer, is_encrypted=offer["tls_v1"]).encode())
        return cls(offer["tls_v1"], auth, offer["max_rdy_count"], offer["msg_timeout"] / 1000)


def error_of(content: bytes) -> Exception:
    """The meaning of an error frame."""
    text = content.decode(errors="replace")
    if _FULL_QUEUE.match(text):
        return QueueFull(text)
    return Refused(text) if _REFUSAL.match(text) else ConnectionError(text)


def answer_time(size: int) -> float:
    """The seconds within which a command of this size must be answered, once all earlier ones are."""
    return ATTEMPT_TIME + size / _RATE_MIN


class Publish(NamedTuple):
    # The topic, and the options after it.
    words: bytes
    body: bytes
    is_deferred: bool

    @classmethod
    def of(cls, topic: str, body: bytes | str, delay: float, key: str, id: str) -> Publish:
        """Refuses what it can, because a gateway's refusal closes the connection."""
        if not is_name(topic):
            raise Refused(f"E_BAD_TOPIC {topic!r} is not a valid name")
        if not isinstance(key, str) or not isinstance(id, str) or _SPACE_OR_CONTROL.search(key + id):
            raise Refused("E_INVALID a key or an id must be text without a space or a control character")
        if len(key) + len(id) > _KEY_AND_ID_MAX:
            raise Refused("E_INVALID the key or the id is too long")
        if not isinstance(delay, (int, float, Decimal)) or not math.isfinite(delay):
            raise Refused(f"E_INVALID the delay {delay!r} is no number of seconds")
        words = topic
        if delay > 0:
            words += f" {math.ceil(delay * 1000)}"
        if key:
            words += f" key={key}"
        if id:
            words += f" id={id}"
        return cls(words.encode(), _bytes_of(body), delay > 0)

    def encode(self) -> bytes:
        # pynsq's `dpub` puts the delay last, where the key and the id must be.
        command: bytes = nsq.pub(self.words, self.body)
        return b"D" + command if self.is_deferred else command


def _bytes_of(body: bytes | str) -> bytes:
    try:
        if isinstance(body, str):
            body = body.encode()
        elif not isinstance(body, bytes):
            # The caller may change a bytearray while its publish waits.
            body = bytes(memoryview(body))
    except (TypeError, UnicodeError) as error:
        raise Refused(f"E_BAD_MESSAGE the body is neither bytes nor text: {error}") from None
    if not body:
        raise Refused("E_BAD_MESSAGE the body is empty")
    return body
