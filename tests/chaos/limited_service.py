"""The service that the consumers of `limits` call, and nginx with a rate limit in front of it."""

import socket
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from harness.waiting import wait_for
from stock import running

NGINX_PORT = 24180


@dataclass(frozen=True)
class Call:
    began: float
    # The path of the request.
    caller: str
    body: bytes
    # How many calls were running when it began, this one included.
    concurrency: int


class Service(ThreadingHTTPServer):
    """Takes `seconds` for each call."""

    request_queue_size = 1024

    def __init__(self, host: str, seconds: float) -> None:
        super().__init__((host, 0), Request)
        self.url = f"http://{host}:{self.server_port}"
        self.seconds = seconds
        self.lock = threading.Lock()
        self.calls: list[Call] = []
        self.running = 0

    def work(self, caller: str, body: bytes) -> None:
        with self.lock:
            self.running += 1
            self.calls.append(Call(time.monotonic(), caller, body, self.running))
        time.sleep(self.seconds)
        # This comes before the answer, and so before the consumer finishes the message.
        with self.lock:
            self.running -= 1

    def distinct_messages(self) -> int:
        return len({call.body for call in self.calls})

    def duration(self) -> float:
        return self.calls[-1].began - self.calls[0].began


class Request(BaseHTTPRequestHandler):
    server: Service

    def do_POST(self) -> None:
        self.server.work(self.path.strip("/"), self.rfile.read(int(self.headers["Content-Length"])))
        with suppress(ConnectionError):
            self.send_response(200)
            self.end_headers()

    def log_message(self, format: str, *args: object) -> None:
        pass


@contextmanager
def serving(host: str, seconds: float = 0) -> Iterator[Service]:
    with Service(host, seconds) as service:
        threading.Thread(target=service.serve_forever, daemon=True).start()
        try:
            yield service
        finally:
            service.shutdown()


@dataclass
class Nginx:
    url: str
    log: Path

    def statuses(self) -> list[str]:
        """Those of all requests so far. A refusal is 429."""
        return self.log.read_text().split()


@contextmanager
def running_nginx(folder: Path, host: str, rate: int, service: Service) -> Iterator[Nginx]:
    temporary = " ".join(f"{it}_temp_path nginx-tmp;" for it in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"])
    (folder / "nginx.conf").write_text(f"""
        daemon off;
        master_process off;
        pid nginx.pid;
        error_log stderr;
        events {{ worker_connections 1000; }}
        http {{
            {temporary}
            log_format status $status;
            access_log statuses.log status;
            limit_req_zone $server_port zone=all:1m rate={rate}r/s;
            limit_req_status 429;
            server {{
                listen {host}:{NGINX_PORT};
                location / {{
                    limit_req zone=all burst=10 nodelay;
                    proxy_pass {service.url};
                }}
            }}
        }}
    """)
    with running(["/usr/sbin/nginx", "-p", folder, "-c", "nginx.conf", "-e", "stderr"], folder / "nginx.out"):
        wait_for("nginx listens", lambda: socket.create_connection((host, NGINX_PORT)).close())
        yield Nginx(f"http://{host}:{NGINX_PORT}", folder / "statuses.log")
