"""Clusters of the server under test. Ports, processes and nodes come from the conformance suite next door.

TARGET=reference   NSQ_BIN_DIR=/path   nsqd + nsqlookupd from that directory
TARGET=grapevine   GRAPEVINE_CMD=...   every node is nsqd and nsqlookupd at once
"""

import http.client
import os
import shlex
import signal
import time
from urllib.parse import quote

import harness
from harness import LOOPBACK, PORTS, http_call, mpub_body, to_bytes, wait_until

TARGET = os.environ.get("TARGET", "reference")
NSQ_BIN_DIR = os.environ.get("NSQ_BIN_DIR", "")
GRAPEVINE_CMD = shlex.split(os.environ.get("GRAPEVINE_CMD", "target/release/grapevine"))
if GRAPEVINE_CMD and "/" in GRAPEVINE_CMD[0]:
    GRAPEVINE_CMD[0] = os.path.abspath(GRAPEVINE_CMD[0])
IS_GRAPEVINE = TARGET == "grapevine"
assert TARGET in ("reference", "grapevine"), f"TARGET={TARGET}: want reference or grapevine"
# NSQ got these fields of a producer only after 1.3.0.
TOPOLOGY = ("topology_zone", "topology_region") if IS_GRAPEVINE else ()


def have_reference_binaries(*names):
    return bool(NSQ_BIN_DIR) and all(os.access(os.path.join(NSQ_BIN_DIR, n), os.X_OK) for n in names)


def reference_binary(name):
    path = os.path.join(NSQ_BIN_DIR, name)
    if not (NSQ_BIN_DIR and os.access(path, os.X_OK)):
        raise RuntimeError(f"no reference {name}: set NSQ_BIN_DIR to a directory with the NSQ binaries")
    return path


# --------------------------------------------------------------------------- waiting


def eventually(fn, timeout=5.0, interval=0.05, what=None):
    """Like wait_until, but an error only means "not yet". The last one becomes the cause of the failure."""
    error = None

    def check():
        nonlocal error
        try:
            error = None
            return fn()
        except (AssertionError, OSError, ValueError, LookupError, TypeError, http.client.HTTPException) as e:
            error = e
            return None

    try:
        return wait_until(check, timeout, interval, what or fn)
    except AssertionError as late:
        raise late from error


def stays(fn, duration, interval=0.1, what=None):
    """fn must stay true for the whole duration."""
    end = time.monotonic() + duration
    while time.monotonic() < end:
        assert fn(), f"did not stay true for {duration} s: {what or fn}"
        time.sleep(interval)


# --------------------------------------------------------------------------- http


def addr(port):
    return f"{LOOPBACK}:{port}"


def get(address, path, **kw):
    return http_call("GET", address, path, **kw)


def post(address, path, body=b"", **kw):
    return http_call("POST", address, path, body=body, **kw)


def get_json(address, path, **kw):
    r = get(address, path, **kw)
    assert r.status == 200, (path, r)
    return r.json()


# --------------------------------------------------------------------------- servers


class Server(harness.Node):
    """A process of a cluster, not yet started. `tcp` and `web` are its addresses, as clients are given them."""

    def __init__(self, name, command, *args):
        super().__init__(*args, start=False, command=command)
        self.name = name

    @property
    def tcp(self):
        return addr(self.tcp_port)

    @property
    def web(self):
        return addr(self.http_port)

    def close(self):
        if os.environ.get("INTEROP_KEEP"):
            self.kill()
            self._release_ports()
        else:
            super().close()

    def __repr__(self):
        return f"<{self.name} tcp={self.tcp} http={self.web}>"


class Nsqd(Server):
    """A stock nsqd, or the part of a Grapevine node that replaces it."""

    def ping(self):
        return self.get("/ping").body == b"OK"

    def pub(self, topic, body):
        self.must("/pub", to_bytes(body), topic=topic)

    def mpub(self, topic, bodies):
        self.must("/mpub", mpub_body([to_bytes(body) for body in bodies]), topic=topic, binary="true")

    def delete_topic(self, topic):
        self.must("/topic/delete", topic=topic)

    def clients(self, topic, channel):
        return (self.channel(topic, channel) or {}).get("clients") or []

    def producers(self):
        return self.stats()["producers"] or []


class GrapevineNode(Nsqd):
    """Its ports of gossip and lookups are known before it starts, because other nodes name it as their seed."""

    def __init__(self, name, *args):
        self.own_ports = [PORTS.get() for _ in range(3)]
        self.gossip, self.lookup_http, self.lookup_tcp = map(addr, self.own_ports)
        super().__init__(
            name,
            [*GRAPEVINE_CMD, "nsqd"],
            f"-gossip-address={self.gossip}",
            f"-lookup-http-address={self.lookup_http}",
            f"-lookup-tcp-address={self.lookup_tcp}",
            *args,
        )

    def close(self):
        super().close()
        PORTS.release(*self.own_ports)


class Lookupd(Server):
    """A stock nsqlookupd."""

    def __init__(self):
        super().__init__("nsqlookupd", [reference_binary("nsqlookupd")])

    def argv(self):
        return [
            *self.command,
            f"-tcp-address={self.tcp}",
            f"-http-address={self.web}",
            f"-broadcast-address={LOOPBACK}",
        ]


class Admin(Server):
    """A stock nsqadmin. It has no TCP port, so it is ready when it answers over HTTP."""

    def __init__(self, lookups):
        super().__init__("nsqadmin", [reference_binary("nsqadmin")], *[f"-lookupd-http-address={a}" for a in lookups])

    def argv(self):
        return [*self.command, f"-http-address={self.web}", *self.args]

    def wait_ready(self, timeout=10):
        eventually(lambda: self.get("/ping").body == b"OK", timeout, what="nsqadmin /ping")


class Cluster:
    """n nodes; for the reference also `lookupds` nsqlookupd processes.

    nsqd_args: extra nsqd flags for every node.
    seeds: grapevine only, indexes of the nodes that every other node joins through (default: node 0).
    wait: until every lookup address knows all nodes.
    """

    LIVE = []

    def __init__(self, n, nsqd_args=(), lookupds=1, seeds=(0,), wait=True):
        self.nsqd_args = list(nsqd_args)
        self.nodes, self.lookupds, self.others = [], [], []
        Cluster.LIVE.append(self)
        try:
            if not IS_GRAPEVINE:
                self.lookupds = [self.stock_lookupd() for _ in range(lookupds)]
            for _ in range(n):
                self._new_node()
            for node in self.nodes:
                self._launch(node, seeds)
            if wait:
                self.wait_ready()
        except BaseException:
            print(self.logs())
            self.close()
            raise

    def _new_node(self, extra=()):
        index = len(self.nodes)
        name, flags = f"node {index}", [f"-node-id={index}", *self.nsqd_args, *extra]
        if IS_GRAPEVINE:
            node = GrapevineNode(name, *flags)
        else:
            flags += [f"-lookupd-tcp-address={lookupd.tcp}" for lookupd in self.lookupds]
            node = Nsqd(name, [reference_binary("nsqd")], *flags)
        node.index = index
        self.nodes.append(node)
        return node

    def _launch(self, node, seeds):
        """Starts the node without waiting for it. Without `seeds`, it joins through two nodes that are up."""
        others = self.alive_nodes()[:2] if seeds is None else [self.nodes[i] for i in seeds if i != node.index]
        flags = [f"-gossip-seed-address={other.gossip}" for other in others] if IS_GRAPEVINE else []
        node.start(*flags, keep_ports=True, ready=False)

    # -- what tests use
    def node(self, i):
        return self.nodes[i]

    def alive_nodes(self):
        return [n for n in self.nodes if n.running()]

    def lookup_http_addresses(self):
        if IS_GRAPEVINE:
            return [n.lookup_http for n in self.alive_nodes()]
        return [lookupd.web for lookupd in self.lookupds]

    def lookup_tcp_addresses(self):
        if IS_GRAPEVINE:
            return [n.lookup_tcp for n in self.alive_nodes()]
        return [lookupd.tcp for lookupd in self.lookupds]

    def kill(self, i):
        self.nodes[i].kill()

    def stop(self, i):
        return self.nodes[i].stop()

    def restart(self, i, seeds=None):
        """Start node i again with the same data, ports and flags."""
        node = self.nodes[i]
        node.stop()
        self._launch(node, seeds)
        node.wait_ready(10)
        return node

    def add(self, seeds=None, extra=()):
        """Add one more node."""
        node = self._new_node(extra)
        self._launch(node, seeds)
        node.wait_ready(10)
        return node

    def pause(self, i):
        self.nodes[i].proc.send_signal(signal.SIGSTOP)

    def resume(self, i):
        self.nodes[i].proc.send_signal(signal.SIGCONT)

    def wait_ready(self, timeout=15):
        for n in self.nodes:
            n.wait_ready(timeout)
        want = {n.tcp_address for n in self.nodes}
        for a in self.lookup_http_addresses():
            eventually(lambda a=a: want <= node_set(a), timeout, what=f"all nodes in {a}/nodes")

    def wait_topic(self, topic, nodes, timeout=10):
        """Until every lookup address gives exactly these nodes as the topic's producers."""
        want = {self.nodes[i].tcp_address for i in nodes}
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

    def _start_other(self, server):
        self.others.append(server)
        return server.start()

    def stock_lookupd(self):
        return self._start_other(Lookupd())

    def stock_nsqd(self, lookupd_tcp):
        """A stock nsqd that registers at the given lookup TCP addresses."""
        flags = [f"-lookupd-tcp-address={a}" for a in lookupd_tcp]
        return self._start_other(Nsqd("stock nsqd", [reference_binary("nsqd")], *flags))

    def stock_admin(self):
        """A stock nsqadmin that asks every lookup address."""
        return self._start_other(Admin(self.lookup_http_addresses()))

    def logs(self):
        out = []
        for server in self.nodes + self.others:
            if server.proc:
                state = "up" if server.running() else f"exit {server.proc.returncode}"
                out.append(f"---- {server.name} ({state})\n{server.log_tail()}")
        return "\n".join(out)

    def close(self):
        for server in self.nodes + self.others:
            server.close()
        Cluster.LIVE.remove(self)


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
