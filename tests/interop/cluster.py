"""Start, drive and stop clusters of the server under test.

TARGET=reference   NSQ_BIN_DIR=/path   nsqd + nsqlookupd from that directory
TARGET=grapevine   GRAPEVINE_CMD=...   every node is nsqd and nsqlookupd at once

Everything listens on 127.0.0.1, on ports 27000-27999 that are reserved through
lock files (so several test workers can run at once). Every process is killed
by its own pid, at the latest when the test process dies (PDEATHSIG).
"""

import fcntl
import http.client
import itertools
import json
import os
import random
import shlex
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from urllib.parse import quote

TARGET = os.environ.get("TARGET", "reference")
NSQ_BIN_DIR = os.environ.get("NSQ_BIN_DIR", "")
GRAPEVINE_CMD = shlex.split(os.environ.get("GRAPEVINE_CMD", "target/release/grapevine"))
if GRAPEVINE_CMD and "/" in GRAPEVINE_CMD[0]:
    GRAPEVINE_CMD[0] = os.path.abspath(GRAPEVINE_CMD[0])
HOST = "127.0.0.1"
IS_GRAPEVINE = TARGET == "grapevine"
assert TARGET in ("reference", "grapevine"), f"TARGET={TARGET}: want reference or grapevine"


# --------------------------------------------------------------------------- waiting


def eventually(fn, timeout=5.0, interval=0.05, what=None):
    """Call fn until it returns something true; its last failure is the message."""
    end = time.monotonic() + timeout
    last = None
    while True:
        try:
            last = fn()
            if last:
                return last
        except (AssertionError, OSError, ValueError, LookupError, TypeError, http.client.HTTPException) as e:
            last = e
        if time.monotonic() > end:
            raise AssertionError(f"not within {timeout} s: {what or fn}: last result: {last!r}")
        time.sleep(interval)


def stays(fn, duration, interval=0.1, what=None):
    """fn must stay true for the whole duration."""
    end = time.monotonic() + duration
    while time.monotonic() < end:
        assert fn(), f"did not stay true for {duration} s: {what or fn}"
        time.sleep(interval)


# --------------------------------------------------------------------------- ports


class _Ports:
    FIRST, LAST = 27000, 27999

    def __init__(self):
        self.dir = f"/tmp/nsq-interop-ports-{os.getuid()}"
        self.held = {}
        n = self.LAST - self.FIRST + 1
        start = random.Random(os.getpid()).randrange(n)
        self.order = itertools.cycle([self.FIRST + (start + i) % n for i in range(n)])

    def take(self):
        for _ in range(3 * (self.LAST - self.FIRST)):
            port = next(self.order)
            if port in self.held:
                continue
            os.makedirs(self.dir, exist_ok=True)
            fd = os.open(f"{self.dir}/{port}", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
            try:
                fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
                for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
                    with socket.socket(socket.AF_INET, kind) as s:
                        s.bind(("0.0.0.0" if kind == socket.SOCK_STREAM else HOST, port))
            except OSError:
                os.close(fd)
                continue
            self.held[port] = fd
            return port
        raise RuntimeError("no free port in 27000-27999")

    def give(self, port):
        fd = self.held.pop(port, None)
        if fd is not None:
            os.close(fd)


PORTS = _Ports()


def addr(port):
    return f"{HOST}:{port}"


# --------------------------------------------------------------------------- processes

_SETPRIV = shutil.which("setpriv")
ALL_PROCS = []


def spawn(cmd, **kw):
    """Popen whose child dies with this process (setpriv execs, so the pid is the program's)."""
    if _SETPRIV:
        cmd = [_SETPRIV, "--pdeathsig", "KILL", "--"] + list(cmd)
    return subprocess.Popen(cmd, **kw)


class Proc:
    """One server or tool process with its log in a file."""

    def __init__(self, name, cmd, cwd, log, env=None):
        self.name, self.cmd, self.cwd, self.log, self.env = name, list(cmd), cwd, log, env
        self.p = None

    def start(self):
        assert not self.alive(), f"{self.name} runs already"
        with open(self.log, "ab") as f:
            f.write(f"\n==== {' '.join(self.cmd)}\n".encode())
            f.flush()
            self.p = spawn(self.cmd, cwd=self.cwd, stdin=subprocess.DEVNULL, stdout=f, stderr=f, env=self.env)
        ALL_PROCS.append(self)
        return self

    @property
    def pid(self):
        return self.p.pid

    def alive(self):
        return self.p is not None and self.p.poll() is None

    def signal(self, sig):
        if self.alive():
            os.kill(self.p.pid, sig)

    def kill(self):
        """SIGKILL."""
        if self.p is not None:
            self.signal(signal.SIGKILL)
            self.p.wait(10)

    def stop(self, timeout=10):
        """SIGTERM and wait; returns the exit status (a process that hangs is killed: None)."""
        if self.p is None:
            return None
        self.signal(signal.SIGTERM)
        try:
            return self.p.wait(timeout)
        except subprocess.TimeoutExpired:
            self.signal(signal.SIGCONT)
            self.kill()
            return None

    def destroy(self):
        if self.alive():
            self.signal(signal.SIGCONT)
            self.kill()
        if self in ALL_PROCS:
            ALL_PROCS.remove(self)

    def tail(self, n=25):
        try:
            with open(self.log, errors="replace") as f:
                return "".join(f.readlines()[-n:])
        except OSError:
            return ""


# --------------------------------------------------------------------------- http


class Response:
    def __init__(self, status, headers, body):
        self.status, self.headers, self.body = status, headers, body

    def json(self):
        return json.loads(self.body)

    def __repr__(self):
        return f"<{self.status} {self.body[:300]!r}>"


def http_call(method, address, path, body=None, headers=None, timeout=10.0):
    """One HTTP request; header names of the answer are lower case."""
    host, port = address.rsplit(":", 1)
    c = http.client.HTTPConnection(host, int(port), timeout=timeout)
    try:
        c.request(method, path, body=body, headers=headers or {})
        r = c.getresponse()
        return Response(r.status, {k.lower(): v for k, v in r.getheaders()}, r.read())
    finally:
        c.close()


def get(address, path, **kw):
    return http_call("GET", address, path, **kw)


def post(address, path, body=b"", **kw):
    return http_call("POST", address, path, body=body, **kw)


def get_json(address, path, **kw):
    r = get(address, path, **kw)
    assert r.status == 200, (path, r)
    return r.json()


# --------------------------------------------------------------------------- nodes


class Node:
    """One nsqd (reference) or one grapevine node."""

    def __init__(self, cluster, index):
        self.cluster, self.index = cluster, index
        self.tcp, self.http = addr(cluster._port()), addr(cluster._port())
        self.https = addr(cluster._port()) if cluster.tls else None
        if IS_GRAPEVINE:
            self.gossip = addr(cluster._port())
            self.lookup_http, self.lookup_tcp = addr(cluster._port()), addr(cluster._port())
        self.data_path = os.path.join(cluster.dir, f"node{index}")
        os.makedirs(self.data_path, exist_ok=True)
        self.proc = None
        self.extra = list(cluster.nsqd_args)
        self.log = os.path.join(cluster.dir, f"node{index}.log")

    @property
    def tcp_port(self):
        return int(self.tcp.rsplit(":", 1)[1])

    @property
    def http_port(self):
        return int(self.http.rsplit(":", 1)[1])

    def command(self, seeds=()):
        c = self.cluster
        flags = [
            f"-tcp-address={self.tcp}",
            f"-http-address={self.http}",
            f"-broadcast-address={HOST}",
            f"-data-path={self.data_path}",
            f"-node-id={self.index}",
        ]
        if c.tls:
            flags += [
                f"-https-address={self.https}",
                f"-tls-cert={c.tls.cert}",
                f"-tls-key={c.tls.key}",
                f"-tls-root-ca-file={c.tls.ca}",
            ]
        if IS_GRAPEVINE:
            flags += [
                f"-gossip-address={self.gossip}",
                f"-lookup-http-address={self.lookup_http}",
                f"-lookup-tcp-address={self.lookup_tcp}",
            ]
            flags += [f"-gossip-seed-address={s}" for s in seeds]
            return GRAPEVINE_CMD + ["nsqd"] + flags + self.extra
        flags += [f"-lookupd-tcp-address={lk.tcp}" for lk in c.lookupds]
        return [reference_binary("nsqd")] + flags + self.extra

    def start(self, seeds=()):
        self.proc = Proc(f"node{self.index}", self.command(seeds), self.cluster.dir, self.log).start()

    def alive(self):
        return self.proc is not None and self.proc.alive()

    def ping(self):
        return get(self.http, "/ping", timeout=2).body == b"OK"

    # -- nsqd HTTP API
    def pub(self, topic, body, **params):
        q = "".join(f"&{k}={quote(str(v))}" for k, v in params.items())
        r = post(self.http, f"/pub?topic={quote(topic)}{q}", body if isinstance(body, bytes) else body.encode())
        assert r.status == 200, r

    def mpub(self, topic, bodies):
        data = len(bodies).to_bytes(4, "big") + b"".join(
            len(b).to_bytes(4, "big") + b for b in (x if isinstance(x, bytes) else x.encode() for x in bodies)
        )
        r = post(self.http, f"/mpub?topic={quote(topic)}&binary=true", data)
        assert r.status == 200, r

    def action(self, path, **params):
        q = "&".join(f"{k}={quote(v)}" for k, v in params.items())
        r = post(self.http, f"{path}?{q}")
        assert r.status == 200, (path, params, r)

    def create_topic(self, topic):
        self.action("/topic/create", topic=topic)

    def create_channel(self, topic, channel):
        self.create_topic(topic)
        self.action("/channel/create", topic=topic, channel=channel)

    def delete_topic(self, topic):
        self.action("/topic/delete", topic=topic)

    def stats(self, topic=None, channel=None):
        q = "/stats?format=json&include_mem=false"
        if topic:
            q += f"&topic={quote(topic)}"
        if channel:
            q += f"&channel={quote(channel)}"
        return get_json(self.http, q)

    def topic_stats(self, topic):
        for t in self.stats(topic)["topics"] or []:
            if t["topic_name"] == topic:
                return t
        return None

    def channel_stats(self, topic, channel):
        for c in (self.topic_stats(topic) or {}).get("channels") or []:
            if c["channel_name"] == channel:
                return c
        return None

    def clients(self, topic, channel):
        return (self.channel_stats(topic, channel) or {}).get("clients") or []

    def producers(self):
        return self.stats()["producers"] or []

    def __repr__(self):
        return f"<node {self.index} tcp={self.tcp} http={self.http}>"


class Lookupd:
    """A stock nsqlookupd."""

    def __init__(self, directory, port, name="nsqlookupd", args=()):
        self.tcp, self.http = addr(port()), addr(port())
        self.proc = Proc(
            name,
            [
                reference_binary("nsqlookupd"),
                f"-tcp-address={self.tcp}",
                f"-http-address={self.http}",
                f"-broadcast-address={HOST}",
                *args,
            ],
            directory,
            os.path.join(directory, f"{name}.log"),
        )

    def start(self):
        self.proc.start()
        eventually(lambda: get(self.http, "/ping", timeout=2).body == b"OK", 10, what="nsqlookupd /ping")
        return self


def have_reference_binaries(*names):
    return bool(NSQ_BIN_DIR) and all(os.access(os.path.join(NSQ_BIN_DIR, n), os.X_OK) for n in names)


def reference_binary(name):
    path = os.path.join(NSQ_BIN_DIR, name)
    if not (NSQ_BIN_DIR and os.access(path, os.X_OK)):
        raise RuntimeError(f"no reference {name}: set NSQ_BIN_DIR to a directory with the NSQ binaries")
    return path


class Cluster:
    """n nodes; for the reference also `lookupds` nsqlookupd processes.

    nsqd_args: extra nsqd flags for every node. tls: an object with .cert .key .ca (files).
    seeds: grapevine only, indexes of the nodes that every other node joins through (default: node 0).
    wait: until every lookup address knows all nodes.
    """

    LIVE = []

    def __init__(self, n, nsqd_args=(), lookupds=1, tls=None, seeds=(0,), wait=True, lookupd_args=()):
        self.nsqd_args, self.tls, self.seeds = list(nsqd_args), tls, tuple(seeds)
        self.dir = tempfile.mkdtemp(prefix="nsq-interop-")
        self._ports, self.nodes, self.lookupds, self.others = [], [], [], []
        Cluster.LIVE.append(self)
        try:
            if not IS_GRAPEVINE:
                for i in range(lookupds):
                    self.lookupds.append(Lookupd(self.dir, self._port, f"nsqlookupd{i}", lookupd_args).start())
            for _ in range(n):
                self.nodes.append(Node(self, len(self.nodes)))
            for node in self.nodes:
                node.start(self._start_seeds(node))
            if wait:
                self.wait_ready()
        except BaseException:
            print(self.logs())
            self.close()
            raise

    def _port(self):
        p = PORTS.take()
        self._ports.append(p)
        return p

    def _start_seeds(self, node):
        if not IS_GRAPEVINE:
            return ()
        return [self.nodes[s].gossip for s in self.seeds if s != node.index]

    def _alive_seeds(self, node):
        if not IS_GRAPEVINE:
            return ()
        return [n.gossip for n in self.nodes if n is not node and n.alive()][:2]

    # -- what tests use
    def node(self, i):
        return self.nodes[i]

    def alive_nodes(self):
        return [n for n in self.nodes if n.alive()]

    def lookup_http_addresses(self, alive_only=True):
        if IS_GRAPEVINE:
            return [n.lookup_http for n in self.nodes if n.alive() or not alive_only]
        return [lk.http for lk in self.lookupds]

    def lookup_tcp_addresses(self):
        if IS_GRAPEVINE:
            return [n.lookup_tcp for n in self.nodes if n.alive()]
        return [lk.tcp for lk in self.lookupds]

    def kill(self, i):
        self.nodes[i].proc.kill()

    def stop(self, i, timeout=10):
        return self.nodes[i].proc.stop(timeout)

    def restart(self, i, seeds=None, wait=True):
        """Start node i again with the same data, ports and flags."""
        node = self.nodes[i]
        if node.alive():
            node.proc.stop()
        node.proc.destroy()
        if seeds is None:
            seeds = self._alive_seeds(node)
        elif IS_GRAPEVINE:
            seeds = [self.nodes[s].gossip for s in seeds if s != i]
        node.start(seeds)
        if wait:
            eventually(node.ping, 10, what=f"{node} /ping after restart")
        return node

    def add(self, seeds=None, wait=True, extra=()):
        """Add one more node; seeds: indexes (grapevine), default: two nodes that are up."""
        node = Node(self, len(self.nodes))
        node.extra += list(extra)
        self.nodes.append(node)
        if seeds is None:
            seeds = self._alive_seeds(node)
        elif IS_GRAPEVINE:
            seeds = [self.nodes[s].gossip for s in seeds]
        node.start(seeds)
        if wait:
            eventually(node.ping, 10, what=f"{node} /ping")
        return node

    def pause(self, i):
        self.nodes[i].proc.signal(signal.SIGSTOP)

    def resume(self, i):
        self.nodes[i].proc.signal(signal.SIGCONT)

    def wait_ready(self, timeout=15):
        for n in self.nodes:
            eventually(lambda n=n: self._up(n) and n.ping(), timeout, what=f"{n} /ping")
        want = {(HOST, n.tcp_port) for n in self.nodes}
        for a in self.lookup_http_addresses():
            eventually(lambda a=a: want <= node_set(a), timeout, what=f"all nodes in {a}/nodes")

    @staticmethod
    def _up(n):
        if not n.alive():
            raise RuntimeError(f"{n.proc.name} exited with {n.proc.p.returncode}:\n{n.proc.tail()}")
        return True

    def wait_topic(self, topic, nodes, timeout=10):
        """Until every lookup address gives exactly these nodes as the topic's producers."""
        want = {(HOST, self.nodes[i].tcp_port) for i in nodes}
        for a in self.lookup_http_addresses():
            eventually(lambda a=a: producer_set(a, topic) == want, timeout, what=f"{a}/lookup of {topic} = {want}")

    def wait_clients(self, topic, channel, count, nodes=None, timeout=15):
        """Until `count` consumers are subscribed on every given node (default: all that are up)."""
        for n in [self.nodes[i] for i in nodes] if nodes is not None else self.alive_nodes():
            eventually(
                lambda n=n: len(n.clients(topic, channel)) == count,
                timeout,
                what=f"{count} clients of {topic}/{channel} on {n}",
            )

    def channel_sum(self, topic, channel, key):
        return sum((n.channel_stats(topic, channel) or {}).get(key, 0) for n in self.alive_nodes())

    def process(self, name, cmd):
        """Run one more program that goes away with the cluster."""
        p = Proc(name, cmd, self.dir, os.path.join(self.dir, f"{name}.log")).start()
        self.others.append(p)
        return p

    def stock_lookupd(self, args=()):
        lk = Lookupd(self.dir, self._port, f"stock-nsqlookupd{len(self.others)}", args)
        self.others.append(lk.proc)
        return lk.start()

    def stock_nsqd(self, lookupd_tcp, args=()):
        """A stock nsqd that registers at the given lookup TCP addresses."""
        d = os.path.join(self.dir, f"stock{len(self.others)}")
        os.makedirs(d, exist_ok=True)
        n = StockNsqd.__new__(StockNsqd)
        n.cluster, n.index, n.tcp, n.http = self, 900, addr(self._port()), addr(self._port())
        n.proc = self.process(
            f"stock-nsqd{len(self.others)}",
            [
                reference_binary("nsqd"),
                f"-tcp-address={n.tcp}",
                f"-http-address={n.http}",
                f"-broadcast-address={HOST}",
                f"-data-path={d}",
                *[f"-lookupd-tcp-address={a}" for a in lookupd_tcp],
                *args,
            ],
        )
        eventually(n.ping, 10, what="stock nsqd /ping")
        return n

    def logs(self, n=25):
        out = []
        for p in [lk.proc for lk in self.lookupds] + [x.proc for x in self.nodes if x.proc] + self.others:
            state = "up" if p.alive() else f"exit {p.p.returncode if p.p else None}"
            out.append(f"---- {p.name} ({state})\n{p.tail(n)}")
        return "\n".join(out)

    def close(self):
        for p in self.others + [x.proc for x in self.nodes if x.proc] + [lk.proc for lk in self.lookupds]:
            p.destroy()
        for p in self._ports:
            PORTS.give(p)
        self._ports = []
        if self in Cluster.LIVE:
            Cluster.LIVE.remove(self)
        if not os.environ.get("INTEROP_KEEP"):
            shutil.rmtree(self.dir, ignore_errors=True)

    def __enter__(self):
        return self

    def __exit__(self, *exc):
        self.close()


class StockNsqd(Node):
    def alive(self):
        return self.proc.alive()


# --------------------------------------------------------------------------- lookup helpers


def lookup(address, topic):
    return get(address, f"/lookup?topic={quote(topic)}")


def producer_set(address, topic):
    """{(broadcast_address, tcp_port)} of a topic; empty when the topic is unknown."""
    r = lookup(address, topic)
    if r.status == 404:
        return set()
    assert r.status == 200, r
    return {(p["broadcast_address"], p["tcp_port"]) for p in r.json()["producers"]}


def node_list(address):
    return get_json(address, "/nodes")["producers"]


def node_set(address):
    return {(p["broadcast_address"], p["tcp_port"]) for p in node_list(address)}


def topic_set(address):
    return set(get_json(address, "/topics")["topics"])


def channel_set(address, topic):
    return set(get_json(address, f"/channels?topic={quote(topic)}")["channels"])


_names = itertools.count()


def unique(prefix="t"):
    """A topic name that no other test uses."""
    return f"{prefix}_{os.getpid()}_{next(_names)}_{random.randrange(10**6)}"
