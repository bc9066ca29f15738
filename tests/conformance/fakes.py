"""Small stand-ins for what a server talks to: an auth server, nsqlookupd, a statsd daemon."""

import collections
import http.server
import json
import socket
import socketserver
import struct
import threading
import time
from urllib.parse import parse_qs, urlsplit

from harness import LOOPBACK, wait_until


class HttpServer:
    """HTTP server in a thread; answers with what handle(request) returns: (status, body)."""

    Request = collections.namedtuple("Request", "method path query headers body")

    def __init__(self, handle):
        outer = self
        self.requests = []

        class Handler(http.server.BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def answer(self):
                url = urlsplit(self.path)
                body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
                request = outer.Request(
                    self.command,
                    url.path,
                    parse_qs(url.query, keep_blank_values=True),
                    {k.lower(): v for k, v in self.headers.items()},
                    body,
                )
                outer.requests.append(request)
                status, data = handle(request)
                if not isinstance(data, bytes):
                    data = json.dumps(data).encode()
                self.send_response(status)
                self.send_header("Content-Type", "application/json")
                self.send_header("X-NSQ-Content-Type", "nsq; version=1.0")
                self.send_header("Content-Length", str(len(data)))
                self.end_headers()
                self.wfile.write(data)

            do_GET = do_POST = answer

            def log_message(self, *_):
                pass

        class Server(http.server.ThreadingHTTPServer):
            daemon_threads = True

            def handle_error(self, *_):
                pass

        self.server = Server((LOOPBACK, 0), Handler)
        self.port = self.server.server_port
        self.address = f"{LOOPBACK}:{self.port}"
        self.thread = threading.Thread(target=self.server.serve_forever, args=(0.05,), daemon=True)
        self.thread.start()

    def close(self):
        self.server.shutdown()
        self.server.server_close()


class AuthServer(HttpServer):
    """Grants per secret: grants[secret] is the answer, a dict or (status, body)."""

    def __init__(self):
        self.grants = {}
        super().__init__(self.decide)

    def decide(self, request):
        if request.method == "POST":
            secret = json.loads(request.body).get("secret")
            secret = secret[0] if isinstance(secret, list) else secret
        else:
            secret = request.query.get("secret", [""])[0]
        answer = self.grants.get(secret, (403, {"message": "UNKNOWN_SECRET"}))
        if callable(answer):
            answer = answer()
        return answer if isinstance(answer, tuple) else (200, answer)


def permit(topic=".*", channels=(".*",), permissions=("subscribe", "publish")):
    return {"topic": topic, "channels": list(channels), "permissions": list(permissions)}


def grant(*permits, ttl=3600, identity="joe", url="http://joe.example"):
    return {"ttl": ttl, "identity": identity, "identity_url": url, "authorizations": list(permits)}


class FakeLookupd:
    """Speaks enough of the nsqlookupd V1 protocol, and /channels over HTTP, to watch a server."""

    def __init__(self, channels=None):
        outer = self
        self.commands, self.identities, self.connections = [], [], 0
        self.channels = channels or {}
        self.http = HttpServer(self._http)
        self.live = set()

        class Handler(socketserver.StreamRequestHandler):
            def handle(self):
                outer.live.add(self.connection)
                outer.connections += 1
                try:
                    if self.rfile.read(4) != b"  V1":
                        return
                    for line in self.rfile:
                        self.wfile.write(outer._answer(line.strip().decode(), self.rfile))
                        self.wfile.flush()
                except OSError:
                    pass
                finally:
                    outer.live.discard(self.connection)

        class Server(socketserver.ThreadingTCPServer):
            daemon_threads = True
            allow_reuse_address = True

            def handle_error(self, *_):
                pass

        self.server = Server((LOOPBACK, 0), Handler)
        self.address = f"{LOOPBACK}:{self.server.server_address[1]}"
        threading.Thread(target=self.server.serve_forever, args=(0.05,), daemon=True).start()

    def _answer(self, line, rfile):
        if line == "IDENTIFY":
            size = struct.unpack(">i", rfile.read(4))[0]
            self.identities.append(json.loads(rfile.read(size)))
            data = json.dumps(
                {
                    "broadcast_address": LOOPBACK,
                    "hostname": "fake",
                    "version": "1.3.0",
                    "tcp_port": self.server.server_address[1],
                    "http_port": self.http.port,
                }
            ).encode()
        else:
            data = b"OK"
        self.commands.append(line)
        return struct.pack(">i", len(data)) + data

    def _http(self, request):
        if request.path == "/channels":
            return 200, {"channels": self.channels.get(request.query.get("topic", [""])[0], [])}
        return 404, {"message": "NOT_FOUND"}

    def wait_for(self, *commands, timeout=4):
        wait_until(
            lambda: all(c in self.commands for c in commands), timeout, what=f"{commands!r} in {self.commands!r}"
        )

    def close(self):
        for conn in list(self.live):
            try:
                conn.shutdown(socket.SHUT_RDWR)
            except OSError:
                pass
        self.server.shutdown()
        self.server.server_close()
        self.http.close()


class StatsdSink:
    """UDP socket that collects statsd lines."""

    def __init__(self):
        self.sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.sock.bind((LOOPBACK, 0))
        self.address = f"{LOOPBACK}:{self.sock.getsockname()[1]}"
        self.packets = []

    def lines(self):
        return [line for packet in self.packets for line in packet.decode().split("\n") if line]

    def collect(self, wanted, timeout=8):
        """Receive until every string of wanted is among the lines, then a moment more."""
        end = time.monotonic() + timeout
        while not all(w in self.lines() for w in wanted):
            left = end - time.monotonic()
            assert left > 0, f"missing {[w for w in wanted if w not in self.lines()]!r} in {self.lines()!r}"
            self._receive(left)
        while self._receive(0.15):
            pass
        return self.lines()

    def names(self, seconds):
        """What arrives within some seconds, as {name: (value, type)}."""
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            self._receive(end - time.monotonic())
        return self.parsed()

    def parsed(self):
        found = {}
        for line in self.lines():
            name, _, rest = line.rpartition(":")
            value, _, kind = rest.partition("|")
            found[name] = (int(value), kind)
        return found

    def _receive(self, seconds):
        self.sock.settimeout(max(seconds, 0.001))
        try:
            self.packets.append(self.sock.recv(65536))
            return True
        except TimeoutError:
            return False

    def close(self):
        self.sock.close()
