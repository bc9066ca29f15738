"""The real clients: which there are, what each can do, and a driver process for one of them."""

import base64
import hashlib
import json
import os
import shutil
import subprocess
import threading
import time

import pytest
from harness import spawn

HERE = os.path.dirname(os.path.abspath(__file__))
ENV = os.path.abspath(os.environ.get("INTEROP_ENV") or os.path.join(HERE, "../../target/ci/interop"))


def _python(name):
    return [os.path.join(ENV, "venv/bin/python"), os.path.join(HERE, "drivers", name)]


def _go():
    return os.environ.get("INTEROP_GO_CLIENT") or os.path.join(ENV, "go-client")


# What a library supports (not what our driver supports).
#   dpub mpub lookup   poll: asks the lookups again      req: REQ with a delay   touch
#   exact: keeps max_in_flight exactly                    fail: has its own back-off
#   ignore: can leave a message unanswered                hb: heartbeat interval is configurable
#   rejoin: comes back reliably to a restarted node       cls: sends CLS on close
CLIENTS = {
    "pynsq": dict(
        cmd=_python("pynsq_driver.py"),
        agent="pynsq/",
        can="dpub mpub lookup poll req touch exact fail ignore hb rejoin auth tls",
    ),
    "nsqjs": dict(
        cmd=["node", os.path.join(HERE, "js/driver.js")],
        agent="nsqjs/",
        can="dpub mpub lookup poll req touch exact fail ignore hb rejoin cls auth snappy deflate tls "
        "tls+snappy tls+deflate",
    ),
    "go-nsq": dict(
        cmd=[_go()],
        agent="go-nsq/",
        can="dpub mpub lookup poll req touch exact fail ignore hb rejoin cls auth snappy deflate tls "
        "tls+snappy tls+deflate",
    ),
}


def with_clients(*needs, only=None, but=()):
    """Parametrize a test over all clients that support everything in `needs`."""
    names = [n for n, c in CLIENTS.items() if set(needs) <= set(c["can"].split())]
    if only is not None:
        names = [n for n in names if n in only]
    return pytest.mark.parametrize("client", [n for n in names if n not in but])


def require(client):
    """Skip (go-nsq) or fail (the others) when the client is not installed."""
    program = CLIENTS[client]["cmd"][0]
    if shutil.which(program):
        return
    if client == "go-nsq":
        pytest.skip("the go-nsq client is not built: setup.sh needs a `go` command and a Go module proxy for it")
    pytest.fail(f"{client} is not installed: run setup.sh (no {program})")


def sha1(body):
    return hashlib.sha1(body if isinstance(body, bytes) else body.encode()).hexdigest()


class Driver:
    LIVE = []

    def __init__(self, client, role, config):
        require(client)
        self.client, self.role, self.events, self.stderr = client, role, [], []
        self._cond = threading.Condition()
        self._n = 0
        env = dict(
            os.environ,
            PYTHONUNBUFFERED="1",
            NODE_PATH=os.path.join(ENV, "js/node_modules"),
            PYTHONWARNINGS="ignore",
            PYTHONDONTWRITEBYTECODE="1",
        )
        if client == "nsq-py":
            env["PYTHONPATH"] = os.path.join(ENV, "nsq-py")
        cfg = {"role": role, **{k: v for k, v in config.items() if v is not None}}
        self.p = spawn(
            CLIENTS[client]["cmd"] + [json.dumps(cfg)],
            subprocess.PIPE,
            stdin=subprocess.PIPE,
            stderr=subprocess.PIPE,
            env=env,
        )
        Driver.LIVE.append(self)
        threading.Thread(target=self._read_out, daemon=True).start()
        threading.Thread(target=self._read_err, daemon=True).start()

    def _read_out(self):
        for line in self.p.stdout:
            try:
                e = json.loads(line)
            except ValueError:
                self.stderr.append("stdout: " + line.decode("utf-8", "replace"))
                continue
            e["at"] = time.monotonic()
            with self._cond:
                self.events.append(e)
                self._cond.notify_all()
        with self._cond:
            self.events.append({"ev": "eof"})
            self._cond.notify_all()

    def _read_err(self):
        for line in self.p.stderr:
            self.stderr.append(line.decode("utf-8", "replace"))
            del self.stderr[:-400]

    def of(self, ev):
        with self._cond:
            return [e for e in self.events if e["ev"] == ev]

    def wait(self, cond, timeout, what):
        """Until cond(events) is true; a driver that ends meanwhile is an error."""
        end = time.monotonic() + timeout
        with self._cond:
            while True:
                r = cond(self.events)
                if r:
                    return r
                left = end - time.monotonic()
                ended = any(e["ev"] == "eof" for e in self.events)
                if left <= 0 or ended:
                    why = "the driver ended" if ended else f"not within {timeout} s"
                    raise AssertionError(f"{self.client} {self.role}: {what}: {why}; {self.report()}")
                self._cond.wait(left)

    def report(self):
        evs = [
            {k: (v if k != "body" else v[:40]) for k, v in e.items() if k not in ("sha1", "at")}
            for e in self.events[-12:]
        ]
        return f"{len(self.events)} events, the last: {evs}\nstderr:\n{''.join(self.stderr[-25:])}"

    def ready(self, timeout=15):
        self.wait(lambda es: any(e["ev"] == "ready" for e in es), timeout, "ready")
        return self

    def send(self, **cmd):
        self.p.stdin.write(json.dumps(cmd).encode() + b"\n")
        self.p.stdin.flush()

    def stop(self, timeout=10):
        """The library's own close, then the exit status of the driver."""
        try:
            self.send(op="stop")
            self.p.stdin.close()
        except OSError:
            pass
        try:
            return self.p.wait(timeout)
        except subprocess.TimeoutExpired:
            raise AssertionError(
                f"{self.client} {self.role} did not close within {timeout} s; {self.report()}"
            ) from None

    def destroy(self):
        if self.p.poll() is None:
            self.p.kill()
        self.p.wait()
        try:
            self.p.stdin.close()
        except OSError:
            pass
        if self in Driver.LIVE:
            Driver.LIVE.remove(self)

    def __enter__(self):
        return self

    def __exit__(self, *exc):
        self.destroy()


class Consumer(Driver):
    def __init__(self, client, topic, channel="ch", nsqd=(), lookupd=(), behave=None, **options):
        super().__init__(
            client,
            "consumer",
            dict(
                topic=topic,
                channel=channel,
                nsqd=list(nsqd),
                lookupd=list(lookupd),
                behave=behave or {"mode": "fin"},
                **options,
            ),
        )

    @property
    def messages(self):
        return self.of("msg")

    def bodies(self):
        return [m["body"] for m in self.messages]

    def wait_messages(self, n, timeout=20):
        """Until n deliveries (not distinct messages) have come."""
        self.wait(lambda es: sum(e["ev"] == "msg" for e in es) >= n, timeout, f"{n} deliveries")
        return self.messages

    def wait_bodies(self, bodies, timeout=20):
        """Until each of these bodies was delivered at least once."""
        want = {sha1(b) for b in bodies}
        self.wait(
            lambda es: want <= {e["sha1"] for e in es if e["ev"] == "msg"}, timeout, f"{len(want)} distinct bodies"
        )

    def attempts_of(self, body):
        return [m["attempts"] for m in self.messages if m["sha1"] == sha1(body)]


class Producer(Driver):
    def __init__(self, client, nsqd, **options):
        super().__init__(client, "producer", dict(nsqd=[nsqd], **options))

    def _call(self, timeout, **cmd):
        self._n += 1
        n = self._n
        self.send(n=n, **cmd)
        self.wait(lambda es: any(e.get("n") == n for e in es), timeout, f"an answer to {cmd['op']}")
        e = next(e for e in self.events if e.get("n") == n)
        return e.get("error") or "OK" if e["ev"] == "ok" else "error: " + str(e["error"])

    def pub(self, topic, body, timeout=15):
        return self._call(timeout, op="pub", topic=topic, body=_b64(body))

    def mpub(self, topic, bodies, timeout=15):
        return self._call(timeout, op="mpub", topic=topic, bodies=[_b64(b) for b in bodies])

    def dpub(self, topic, body, delay_ms, timeout=15):
        return self._call(timeout, op="dpub", topic=topic, body=_b64(body), delay_ms=delay_ms)


def _b64(b):
    return base64.b64encode(b if isinstance(b, bytes) else b.encode()).decode()
