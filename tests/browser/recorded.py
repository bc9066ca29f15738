"""Real nodes with a history that a test cannot wait for, and a standalone nsqadmin that asks them."""

import json
import math
import threading
import time
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

STEPS = {"hour": (10, 360), "day": (300, 288)}
METRICS = ("waiting", "oldest", "published", "finished", "dropped")

# The story, in parts of the span: a pause, in which the backlog grows to its limit, and a restart of one node.
RESTART, PAUSE, LIMIT, RESUME, DRAINED = 0.2, 0.5, 0.65, 0.7, 0.85
WAITING_MAX = 6_000


def sample(part, step, count):
    """The metrics of one node, by the order of METRICS."""
    published = round(step * (40 + 8 * math.sin(part * 23) + 3 * math.sin(part * 170)))
    if PAUSE <= part < RESUME:
        waiting = round(WAITING_MAX * min((part - PAUSE) / (LIMIT - PAUSE), 1))
        oldest = round((min(part, LIMIT) - PAUSE) * step * count)
        return waiting, oldest, published, 0, published if part >= LIMIT else 0
    if RESUME <= part < DRAINED:
        left = (DRAINED - part) / (DRAINED - RESUME)
        return round(WAITING_MAX * left), round(left * (LIMIT - PAUSE) * step * count), published, 2 * published, 0
    return 7, 1, published, published, 0


class Recorded(ThreadingHTTPServer):
    """Stands for `node` at the address `http`, and has the story as its history.

    `since` is the part of the span at which it has started. With None, it is a stock nsqd, which has no history.
    """

    def __init__(self, node, since):
        super().__init__(("127.0.0.1", 0), _Request)
        self.node, self.since = node, since
        self.http = f"127.0.0.1:{self.server_address[1]}"
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    def close(self):
        self.shutdown()
        self.server_close()

    def history(self, span):
        step, count = STEPS[span]
        now = int(time.time())
        end = now - now % step
        parts = [index / count for index in range(count)]
        samples = [sample(part, step, count) if part >= self.since else [None] * len(METRICS) for part in parts]
        events = [(PAUSE, "paused", "orders/billing"), (0.6, "policies", "<b>ann</b> at n1"),
                  (RESUME, "resumed", "orders/billing")]
        if self.since:
            events += [(self.since - 0.03, "down", self.http), (self.since, "started", self.http)]
        return {
            "now": now, "step": step, "end": end,
            "samples": dict(zip(METRICS, zip(*samples, strict=True), strict=True)),
            "events": [{"at": end - (count - 1 - round(part * count)) * step, "kind": kind, "name": name}
                       for part, kind, name in sorted(events)],
        }


class _Request(BaseHTTPRequestHandler):
    def do_GET(self):
        url = urlsplit(self.path)
        query = dict(parse_qsl(url.query, keep_blank_values=True))
        status = HTTPStatus.OK
        if url.path != "/history":
            body = self.server.node.ask("GET", url.path, **query)
        elif self.server.since is None:
            status, body = HTTPStatus.NOT_FOUND, b'{"message":"NOT_FOUND"}'
        else:
            body = json.dumps(self.server.history(query["span"])).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass
