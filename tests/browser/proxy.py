"""A proxy on loopback that shows nodes below a path of its own."""

import socket
import socketserver
import threading
from contextlib import suppress

from chromium import PROXY_NAME

PREFIX = "/queues"


class Proxy(socketserver.ThreadingTCPServer):
    """Passes each request to `node`, which a test may change. `http` is what stands for a node's address."""

    daemon_threads = True

    def __init__(self, node, hides_host=False):
        """With `hides_host` it names the node in `Host`, as nginx does by default."""
        super().__init__(("127.0.0.1", 0), _Request)
        self.node, self.hides_host = node, hides_host
        self.http = f"{PROXY_NAME}:{self.server_address[1]}{PREFIX}"
        # Requests that were not below the prefix.
        self.strays = []
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()
        assert not self.strays, f"requests outside of {PREFIX}: {self.strays}"


class _Request(socketserver.StreamRequestHandler):
    def handle(self):
        # Browsers open connections that they never use, and leave in the middle of an answer.
        with suppress(ConnectionError):
            if line := self.rfile.readline().decode():
                self._pass_on(*line.split()[:2])

    def _pass_on(self, method, path):
        proxy, node = self.server, self.server.node
        lines = iter(lambda: self.rfile.readline().decode().strip(), "")
        headers = {name.lower(): value.strip() for name, _, value in (line.partition(":") for line in lines)}
        if not path.startswith(f"{PREFIX}/"):
            proxy.strays.append(path)
            return
        headers |= {"connection": "close", "x-forwarded-prefix": PREFIX}
        if proxy.hides_host:
            headers["host"] = node.http
        head = [f"{method} {path.removeprefix(PREFIX)} HTTP/1.1", *map(": ".join, headers.items()), "", ""]
        with socket.create_connection(tuple(node.http.split(":"))) as upstream:
            upstream.sendall("\r\n".join(head).encode() + self.rfile.read(int(headers.get("content-length", 0))))
            while answer := upstream.recv(1 << 16):
                self.wfile.write(answer)
