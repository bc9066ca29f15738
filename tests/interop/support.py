"""Certificates and an auth server."""

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace
from urllib.parse import parse_qs, urlsplit

import trustme
from cluster import HOST, PORTS, addr


def make_certs(directory, ecdsa=False):
    """-> .ca .cert .key (files) for 127.0.0.1 and localhost."""
    kind = trustme.KeyType.ECDSA if ecdsa else trustme.KeyType.RSA
    ca = trustme.CA(key_type=kind)
    leaf = ca.issue_cert(HOST, "localhost", common_name="localhost", key_type=kind)
    out = SimpleNamespace(**{k: str(directory / f"{k}.pem") for k in ("ca", "cert", "key")})
    ca.cert_pem.write_to_path(out.ca)
    with open(out.cert, "wb") as f:
        for b in leaf.cert_chain_pems:
            f.write(b.bytes())
    leaf.private_key_pem.write_to_path(out.key)
    return out


class _Server(ThreadingHTTPServer):
    request_queue_size = 256
    daemon_threads = True


class AuthServer:
    """An nsqd auth server; secrets: {secret: [authorization, ...]}; other secrets get none."""

    def __init__(self, secrets, ttl=3600):
        self.secrets, self.ttl, self.requests = secrets, ttl, []
        outer = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self):
                u = urlsplit(self.path)
                q = {k: v[0] for k, v in parse_qs(u.query).items()}
                outer.requests.append((u.path, q))
                body = json.dumps(
                    {
                        "ttl": outer.ttl,
                        "identity": "tester",
                        "identity_url": "http://id.example",
                        "authorizations": outer.secrets.get(q.get("secret"), []),
                    }
                ).encode()
                self.send_response(200)
                self.send_header("Content-Type", "application/json")
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *a):
                pass

        self.port = PORTS.take()
        self.address = addr(self.port)
        self.server = _Server((HOST, self.port), Handler)
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

    def close(self):
        self.server.shutdown()
        self.server.server_close()
        PORTS.give(self.port)
