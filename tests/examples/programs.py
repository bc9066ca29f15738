"""One example's publisher and worker, and the mail service that the worker calls."""

import json
import os
import subprocess
import threading
from collections.abc import Iterable, Sequence
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from harness.failures import Exited
from installation import HOSTS, ROOT

NAMES = ["go", "python", "node", "http", "rust"]

# It needs escaping in a URL, is too long for a reason, and has a character across the limit.
REFUSAL = "no such user & no 100% match: #" + "é" * 600


class MailService(ThreadingHTTPServer):
    """Treats a job according to its id."""

    request_queue_size = 100

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), MailRequest)
        self.calls: list[str] = []
        self.sent: set[str] = set()
        # While this is clear, all jobs wait.
        self.is_open = threading.Event()
        self.is_open.set()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def treat(self, job: str) -> tuple[int, str]:
        self.calls.append(job)
        self.is_open.wait()
        if job == "failing" or (job == "flaky" and self.calls.count(job) < 3):
            return 503, "try again later"
        if job == "hopeless":
            return 422, REFUSAL
        self.sent.add(job)
        return 200, "sent"


class MailRequest(BaseHTTPRequestHandler):
    server: MailService

    def do_POST(self) -> None:
        job = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        status, text = self.server.treat(job["id"])
        with suppress(ConnectionError):
            self.send_response(status)
            self.end_headers()
            self.wfile.write(text.encode())

    def log_message(self, format: str, *args: object) -> None:
        pass


class Program:
    def __init__(self, command: Sequence[str | Path], env: dict[str, str], log: Path) -> None:
        self.log = log
        with log.open("ab") as output:
            self.process = subprocess.Popen(command, env=env, stdin=subprocess.PIPE, stdout=output, stderr=output)
        assert self.process.stdin is not None
        self.input = self.process.stdin

    def output(self) -> str:
        return self.log.read_text(errors="replace")

    def has_ended(self) -> bool:
        """An exit code other than 0 fails the test."""
        code = self.process.poll()
        if code:
            raise Exited(f"{self.log.stem} ended with {code}:\n{self.output()[-2000:]}")
        return code is not None


def command_of(name: str, role: str, installed: Path) -> list[str | Path]:
    """The command for the publisher or the worker of a folder in examples/."""
    if name == "go":
        return [installed / "go" / role]
    if name == "node":
        return ["node", ROOT / f"examples/node/{role}.js"]
    return [installed / "python/bin/python", "-B", ROOT / f"examples/{name}/{role}.py"]


def environment(installed: Path, folder: Path, gateways: str, topic: str, service: MailService) -> dict[str, str]:
    return {
        "PATH": os.environ["PATH"],
        "NODE_PATH": f"{installed}/node/node_modules",
        "GATEWAYS": gateways,
        "CA_FILE": f"{folder}/ca.pem",
        "SECRET_FILE": f"{folder}/application.secret",
        "TOPIC": topic,
        "MAIL_URL": f"http://127.0.0.1:{service.server_port}/",
    }


class Example:
    def __init__(self, name: str, installed: Path, rust_examples: Path, folder: Path) -> None:
        self.name = name
        self.installed = installed
        self.rust_examples = rust_examples
        self.folder = folder
        self.topic = f"emails-{name}"
        self.rejects = name != "rust"
        self.service = MailService()
        self.publisher = self.start("publisher", HOSTS)
        self.worker = self.start("worker", HOSTS)

    def command(self, role: str) -> list[str | Path]:
        if self.name != "rust":
            return command_of(self.name, role, self.installed)
        if role == "worker":
            return [self.rust_examples / role, 'curl -fsS -o /dev/null --data-binary @- "$MAIL_URL"']
        return [self.rust_examples / role]

    def start(self, role: str, hosts: Iterable[str]) -> Program:
        gateways = ",".join(hosts)
        env = environment(self.installed, self.folder, gateways, self.topic, self.service)
        return Program(self.command(role), env, self.folder / f"{self.name}-{role}-{gateways}.log")

    def publish(self, jobs: Iterable[str], publisher: Program | None = None) -> None:
        lines = (publisher or self.publisher).input
        for job in jobs:
            body = job if job == "garbled" else json.dumps({"id": job, "to": "ann@example.org"})
            lines.write((f"ann {job} {body}\n" if self.name == "rust" else f"{body}\n").encode())
        lines.flush()
