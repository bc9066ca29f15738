"""Harness of the tool suite: the tools as processes (Tool), servers for them (Cluster), HTTP endpoints (Sink).

Server processes, the raw client and certificates come from the conformance suite next door.
  TOOLS_CMD   how a tool is started, e.g. "/usr/bin/{tool}" or "target/release/grapevine {tool}"
  NSQD_CMD, NSQD_EXTRA_ARGS   the server, as in the conformance suite
  LOOKUPD_CMD nsqlookupd; unset: every node answers lookups itself
"""

import glob
import gzip
import json
import os
import shlex
import shutil
import signal
import socket
import subprocess
import tempfile
from http.client import HTTPConnection, HTTPException
from urllib.parse import quote

import fakes
import harness
from harness import LOOPBACK, consumer, wait_until

TOOLS = ("nsq_tail", "nsq_stat", "nsq_to_file", "nsq_to_http", "nsq_to_nsq", "to_nsq", "nsqadmin")
CONSUMERS = ("nsq_tail", "nsq_to_file", "nsq_to_http", "nsq_to_nsq")

# A consumer that finds nodes at once (and reads from a second one at once: go-nsq may take 5 s for that),
# and one that takes a message again at once instead of after 90 s.
FAST_LOOKUP = (
    "-consumer-opt=lookupd_poll_interval,200ms",
    "-consumer-opt=lookupd_poll_jitter,0",
    "-consumer-opt=rdy_redistribute_interval,100ms",
)
FAST_RETRY = ("-consumer-opt=default_requeue_delay,0", "-consumer-opt=max_backoff_duration,0")


# ---------------------------------------------------------------- ports


class OsPorts:
    """Ports that the system picks.  A bound socket that never listens keeps each one from everybody
    else, while a server that sets SO_REUSEADDR (they all do) can still listen there."""

    def __init__(self):
        self.held = {}

    def get(self):
        sock = socket.socket()
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.bind((LOOPBACK, 0))
        port = sock.getsockname()[1]
        self.held[port] = sock
        return port

    def release(self, *ports):
        for port in ports:
            sock = self.held.pop(port, None)
            if sock:
                sock.close()

    def closed_address(self):
        """An address where nobody listens."""
        return f"{LOOPBACK}:{self.get()}"


PORTS = harness.PORTS = OsPorts()


# ---------------------------------------------------------------- tools


def freeze(proc):
    """SIGSTOP, and wait until every thread has stopped."""
    proc.send_signal(signal.SIGSTOP)

    def states():
        for path in glob.glob(f"/proc/{proc.pid}/task/*/stat"):
            with open(path) as file:
                yield file.read().rpartition(") ")[2][0]

    wait_until(lambda: set(states()) <= set("Tt"), 5, 0.002, what=f"process {proc.pid} stops")


def tool_argv(name, *flags):
    words = [word.replace("{tool}", name) for word in shlex.split(os.environ["TOOLS_CMD"])]
    if os.sep in words[0]:
        words[0] = os.path.abspath(words[0])
    return words + [str(flag) for flag in flags]


class Tool:
    """One run of a tool.  stdin: bytes, or "pipe" to write to .stdin; standard output and error are .out and .err."""

    def __init__(self, name, *flags, stdin=b"", stdout=None, cwd=None, env=None, wrap=()):
        self.name, self.tmp = name, tempfile.mkdtemp(prefix="nsqt-")
        self.argv = list(wrap) + tool_argv(name, *flags)
        source = subprocess.PIPE
        if stdin != "pipe":
            with open(self._path("in"), "wb") as out:
                out.write(stdin)
            source = open(self._path("in"), "rb")
        with open(self._path("out"), "wb") as out, open(self._path("err"), "wb") as err:
            self.proc = subprocess.Popen(
                self.argv,
                stdin=source,
                stdout=stdout or out,
                stderr=err,
                cwd=cwd or self.tmp,
                env=env and dict(os.environ, **env),
                preexec_fn=harness._die_with_parent,
            )
        if stdin != "pipe":
            source.close()
        harness._live.add(self.proc)
        self.stdin, self.pid = self.proc.stdin, self.proc.pid

    def _path(self, name):
        return os.path.join(self.tmp, name)

    def _read(self, name):
        with open(self._path(name), "rb") as file:
            return file.read()

    @property
    def out(self):
        return self._read("out")

    @property
    def err(self):
        return self._read("err").decode("utf-8", "replace")

    @property
    def lines(self):
        return self.out.decode().splitlines()

    @property
    def code(self):
        return self.proc.poll()

    def running(self):
        return self.proc.poll() is None

    def has_open(self, path):
        return any(os.path.realpath(fd) == path for fd in glob.glob(f"/proc/{self.pid}/fd/*"))

    def send(self, sig):
        if self.running():
            self.proc.send_signal(sig)
        return self

    def wait(self, timeout=15):
        """The exit code; a tool that does not end is killed and reported."""
        try:
            code = self.proc.wait(timeout)
        except subprocess.TimeoutExpired:
            self.kill()
            raise AssertionError(
                f"{self.name} still runs after {timeout} s; its stderr ends in\n{self.tail()}"
            ) from None
        harness._live.discard(self.proc)
        return code

    def stop(self, sig=signal.SIGTERM, timeout=15):
        return self.send(sig).wait(timeout)

    def kill(self):
        if self.running():
            self.proc.kill()
        self.proc.wait()
        harness._live.discard(self.proc)

    def tail(self, size=3000):
        return self.err[-size:]

    def close(self):
        self.kill()
        if self.stdin:
            try:
                self.stdin.close()
            except OSError:
                pass
        shutil.rmtree(self.tmp, ignore_errors=True)


# ---------------------------------------------------------------- servers


def request(method, address, path, body=None, headers=None, timeout=15):
    """One HTTP request; a dict or list as body is sent as JSON."""
    if isinstance(body, (dict, list)):
        body = json.dumps(body).encode()
    conn = HTTPConnection(*address.rsplit(":", 1), timeout=timeout)
    try:
        conn.request(method, path, body=body, headers=headers or {})
        answer = conn.getresponse()
        return harness.Reply(answer.status, {k.lower(): v for k, v in answer.getheaders()}, answer.read())
    finally:
        conn.close()


def answers(address):
    """Whether an HTTP server is there, whatever it says."""
    try:
        return bool(request("GET", address, "/ping", timeout=2))
    except (OSError, HTTPException):
        return False


class Server(harness.Node):
    """A node of the server under test."""

    @property
    def tcp(self):
        return f"{LOOPBACK}:{self.tcp_port}"

    @property
    def http_address(self):
        return f"{LOOPBACK}:{self.http_port}"

    def own_flag(self, name):
        """The value that NSQD_EXTRA_ARGS gives a flag on this node."""
        for word in harness.extra_args(self.tmp, self.extra_ports):
            if word.lstrip("-").startswith(name + "="):
                return word.split("=", 1)[1]
        return None

    def publish(self, topic, *bodies):
        self.must("/mpub", harness.mpub_body([harness.to_bytes(b) for b in bodies]), topic=topic, binary="true")

    def clients(self, topic, channel):
        return (self.channel(topic, channel) or {}).get("clients") or []

    def finished(self, topic, channel):
        """How many messages the clients of now have finished."""
        return sum(client["finish_count"] for client in self.clients(topic, channel))

    def wait_clients(self, topic, channel, count=1, timeout=10):
        return wait_until(
            lambda: len(self.clients(topic, channel)) == count and self.clients(topic, channel),
            timeout,
            what=f"{count} client(s) of {topic}/{channel}",
        )

    def wait_done(self, topic, channel, count, timeout=15, finished=None):
        """Until count messages went through the channel, none is left there, and the clients of now finished all
        of them, or at least as many as finished says.  On its way from the queue to a client a message shows
        nowhere for a moment; therefore the second look."""
        looks = []

        def check():
            found = self.channel(topic, channel)
            looks.append(
                found
                and found["message_count"] == count
                and not (found["depth"] or found["in_flight_count"] or found["deferred_count"])
                and sum(c["finish_count"] for c in found["clients"]) >= (count if finished is None else finished)
            )
            return len(looks) > 1 and all(looks[-2:]) and found

        try:
            return wait_until(check, timeout)
        except AssertionError:
            raise AssertionError(f"{count} messages not done: {self.channel(topic, channel)!r}") from None

    def read(self, topic, channel, count, timeout=10):
        """The bodies of the channel's next count messages, sorted; they are finished."""
        with consumer(self, topic, channel, rdy=min(max(count, 1), 2500)) as conn:
            return sorted(message.body for message in conn.read_messages(count, timeout))


class Lookupd:
    def __init__(self, *args):
        self.tmp = tempfile.mkdtemp(prefix="nsqt-")
        self.ports = [PORTS.get(), PORTS.get()]
        self.tcp, self.http_address = [f"{LOOPBACK}:{port}" for port in self.ports]
        argv = shlex.split(os.environ["LOOKUPD_CMD"]) + [
            "-tcp-address=" + self.tcp,
            "-http-address=" + self.http_address,
            "-broadcast-address=" + LOOPBACK,
            *args,
        ]
        with open(os.path.join(self.tmp, "log"), "wb") as log:
            self.proc = harness.spawn(argv, log, cwd=self.tmp)
        wait_until(lambda: answers(self.http_address), 10, what="nsqlookupd answers")

    def kill(self):
        self.proc.kill()
        self.proc.wait()

    def close(self):
        self.kill()
        harness._live.discard(self.proc)
        PORTS.release(*self.ports)
        shutil.rmtree(self.tmp, ignore_errors=True)


class Cluster:
    """Nodes that know each other, and where to ask for topics: .lookups are nsqlookupd HTTP addresses."""

    def __init__(self, nodes=1, *args, lookupds=1):
        self.args, self.nodes = args, []
        self.lookupds = [Lookupd() for _ in range(lookupds)] if os.environ.get("LOOKUPD_CMD") else []
        for _ in range(nodes):
            self.add()

    def add(self, *args):
        join = ["-lookupd-tcp-address=" + lookupd.tcp for lookupd in self.lookupds]
        if not self.lookupds and self.nodes:
            seed = self.nodes[0].own_flag("gossip-address")
            join = ["-gossip-seed-address=" + seed] if seed else []
        self.nodes.append(Server(*join, *self.args, *args))
        return self.nodes[-1]

    @property
    def lookups(self):
        if self.lookupds:
            return [lookupd.http_address for lookupd in self.lookupds]
        return [node.own_flag("lookup-http-address") or node.http_address for node in self.nodes]

    @property
    def lookup_flags(self):
        return ["-lookupd-http-address=" + address for address in self.lookups]

    @property
    def consumer_flags(self):
        return [*self.lookup_flags, *FAST_LOOKUP]

    def spread(self, topic, channel=None, nodes=None, bodies=()):
        """Create a topic on these nodes (all by default), publish there, and wait until every lookup knows them."""
        nodes = self.nodes if nodes is None else nodes
        for node in nodes:
            node.create(topic, channel)
            if bodies:
                node.publish(topic, *bodies)
        self.wait_known(topic, nodes, channel)

    def wait_known(self, topic, nodes, channel=None):
        want = sorted(node.tcp_port for node in nodes)

        def known(address):
            reply = request("GET", address, "/lookup?topic=" + quote(topic))
            if reply.status != 200:
                return False
            found = reply.json()
            return sorted(p["tcp_port"] for p in found["producers"]) == want and (
                channel is None or channel in found["channels"]
            )

        for address in self.lookups:
            wait_until(lambda address=address: known(address), 10, what=f"{topic} known at {address}")

    def running(self):
        return all(node.running() for node in self.nodes) and all(
            lookupd.proc.poll() is None for lookupd in self.lookupds
        )

    def close(self):
        for server in self.nodes + self.lookupds:
            server.close()


class Admin(Tool):
    """A running nsqadmin."""

    def __init__(self, *flags):
        self.port = PORTS.get()
        self.address = f"{LOOPBACK}:{self.port}"
        super().__init__("nsqadmin", "-http-address=" + self.address, *flags)

    def ask(self, method, path, body=None, headers=None):
        return request(method, self.address, path, body, headers)

    def get(self, path):
        """The answer's JSON; nothing may have gone wrong."""
        return self.must("GET", path)

    def must(self, method, path, body=None):
        reply = self.ask(method, path, body)
        assert reply.status == 200 and reply.json()["message"] == "", (method, path, reply)
        return reply.json()

    def close(self):
        super().close()
        PORTS.release(self.port)


# ---------------------------------------------------------------- HTTP endpoints


class Sink(fakes.HttpServer):
    """An endpoint that remembers its requests.  answer: a status, (status, body), or a function that gives one."""

    def __init__(self, answer=200):
        def handle(got):
            given = answer(got) if callable(answer) else answer
            return given if isinstance(given, tuple) else (given, b"")

        super().__init__(handle)
        self.server.socket.listen(256)  # nsq_to_http comes with 100 connections at once
        self.url = "http://" + self.address

    @property
    def bodies(self):
        return [got.body for got in list(self.requests)]

    def wait(self, count, timeout=15):
        wait_until(lambda: len(self.requests) >= count, timeout, what=f"{count} requests")
        return self.requests[:]


# ---------------------------------------------------------------- files


def files(folder):
    """{relative name: size} of everything below a folder."""
    return {
        os.path.relpath(path, folder): os.path.getsize(path)
        for path in glob.glob(os.path.join(folder, "**"), recursive=True)
        if os.path.isfile(path)
    }


def records(folder, pattern="**"):
    """All lines of the files below a folder, unpacked where packed."""
    found = []
    for path in sorted(glob.glob(os.path.join(folder, pattern), recursive=True)):
        if os.path.isfile(path):
            with (gzip.open if path.endswith(".gz") else open)(path, "rb") as file:
                found += file.read().splitlines()
    return found
