"""What a case works with: the clusters that all cases share, and a topic of its own."""

import itertools
import json
import subprocess
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from application import Application
from harness.failures import Failure
from harness.node import Node
from harness.waiting import wait_for
from harness.wire import Access, Address, get_json, request, usual
from proxy import Proxy

# A case chooses among these by the beginning of its topic.
POLICY = """
[[policy]]
topic = "ids-*"
once = "10m"

[[policy]]
topic = "keys-*"
once = "10m"

[[policy]]
topic = "keys-*"
channel = "work"
in_order = true

[[policy]]
topic = "full-*"
channel = "work"
max_messages = 1
"""


# Nothing else in the test's own network listens from here on.
_ports = itertools.count(5000)

# The status, the headers and the body of an answer.
Page = tuple[int, Mapping[str, str], bytes]


def split(address: str) -> Address:
    host, port = address.split(":")
    return host, int(port)


class PlainCluster:
    """A running `grapevine cluster`."""

    def __init__(self, program: Path, log: Path, *flags: str) -> None:
        with log.open("w") as errors:
            command = [str(program), "cluster", "-json", *flags]
            # Its nodes keep their logs beside ours.
            env = {"TMPDIR": str(log.parent)}
            self.process = subprocess.Popen(command, env=env, stdout=subprocess.PIPE, stderr=errors)
        assert self.process.stdout is not None
        line = self.process.stdout.readline()
        if not line:
            raise Failure(f"the cluster did not start: {log.read_text()}")
        self.nodes: list[Any] = json.loads(line)["nodes"]
        self.tcp = [split(node["gateway_tcp_address"]) for node in self.nodes]
        self.http = [split(node["gateway_http_address"]) for node in self.nodes]
        self.gateways = [f"{host}:{port}:{http[1]}" for (host, port), http in zip(self.tcp, self.http, strict=True)]

    def stop(self) -> None:
        self.process.terminate()
        self.process.wait()


def own_node(name: str, program: Path, folder: Path, host: str, flags: Sequence[str], access: Access = usual) -> Node:
    """A node with a gateway, on ports of its own."""
    kinds = "tcp", "http", "https", "gateway-tcp", "gateway-http", "gossip", "lookup-http"
    ports = {kind: next(_ports) for kind in kinds}
    return Node(name, folder, [program, "nsqd"], host, ports, ["-lookup-tcp-address=", *flags], access)


def gateway_of(node: Node, host: str = "127.0.0.1") -> str:
    return f"{host}:{node.ports['gateway-tcp']}:{node.ports['gateway-http']}"


@dataclass
class Shared:
    program: Path
    installed: Path
    # It has the logs, and the keys and secrets of the secured nodes n1, n2 and n3.
    folder: Path
    plain: PlainCluster
    # By what they say about TLS, and by whether they want a secret.
    guarded: dict[tuple[str, bool], Node]


class Stage(ExitStack):
    """Leaving it ends the processes of the case."""

    def __init__(self, shared: Shared, language: str, case: str) -> None:
        super().__init__()
        self.shared = shared
        self.cluster = shared.plain
        self.language = language
        self.name = f"{language}-{case}"
        self.topic = self.name[:50]
        self.started = 0

    def start(
        self, gateways: Sequence[str] | None = None, variables: Mapping[str, str] | None = None, **settings: object
    ) -> Application:
        """An application that knows all gateways, unless others are given. An empty list leaves the default."""
        gateways = self.cluster.gateways if gateways is None else gateways
        if gateways:
            settings["gateways"] = gateways
        self.started += 1
        stem = self.shared.folder / f"{self.name}-{self.started}"
        application = Application(self.language, self.shared.installed, stem, self.topic, settings, variables or {})
        self.callback(application.process.wait)
        self.callback(application.process.kill)
        return application

    def start_behind_proxy(self, **settings: object) -> tuple[Application, Proxy, Proxy]:
        """Also returns the proxies for NSQ's protocol and for HTTP."""
        tcp = Proxy(self.cluster.tcp)
        http = Proxy(self.cluster.http)
        return self.start([f"127.0.0.1:{tcp.port}:{http.port}"], None, **settings), tcp, http

    def start_node(self, host: str, *flags: str) -> Node:
        """A node for this case alone. It does not wait until that answers."""
        self.started += 1
        node = own_node(f"{self.name}-{self.started}", self.shared.program, self.shared.folder, host, flags)
        self.callback(node.discard)
        node.launch()
        return node

    def serve(self, page: Callable[[], Page]) -> int:
        """Returns the port of a web server that answers each request in this way."""

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                status, headers, body = page()
                self.send_response(status)
                for name, value in headers.items():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(body)

            def do_POST(self) -> None:
                self.do_GET()

            def log_message(self, *_: object) -> None:
                pass

        server = self.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.callback(server.shutdown)
        return server.server_port

    def tell(self, path: str, body: bytes | None = None) -> None:
        """Repeats a request to the last node, which no case stops."""

        def obstacle() -> None:
            request(split(self.cluster.nodes[-1]["http_address"]), "POST", path, body, timeout=60)

        wait_for(f"the cluster accepts {path}", obstacle)

    def create(self, prefix: str = "") -> None:
        """Creates the channel. The prefix chooses a policy."""
        self.topic = prefix + self.topic
        self.tell(f"/cluster/create?topic={self.topic}&channel=work")

    def publish(self, *bodies: str) -> None:
        self.tell(f"/mpub?topic={self.topic}", "\n".join(bodies).encode())

    def count(self, field: str) -> int:
        """A statistic of the channel in the whole cluster."""
        topics = get_json(self.cluster.http[-1], f"/stats?format=json&topic={self.topic}", timeout=60)["topics"]
        return sum(channel[field] for topic in topics for channel in topic["channels"])

    def wait_for_counts(self, **wanted: int) -> None:
        def obstacle() -> str | None:
            found = {field: self.count(field) for field in wanted}
            return None if found == wanted else str(found)

        wait_for(f"the channel has {wanted}", obstacle)
