"""A cluster with a gateway, for the cases.  Three kinds of subject, chosen by the environment (README.md)."""

import http.client
import json
import os
import shlex
import subprocess
import tempfile
from urllib.parse import urlencode

import surface
from harness import LOOPBACK, PORTS, Conn, Node, Reply, StartError, server_command, spawn, unique, wait_until

SINGLE = os.environ.get("GATEWAY_SUBJECT") == "nsqd"
PROGRAM = shlex.split(os.environ.get("GATEWAY_CMD", ""))
_help = {}


def offers(flag, words=None):
    """Whether the program under test lists a flag."""
    words = tuple(words or server_command())
    if words not in _help:
        shown = subprocess.run(
            list(words) + ["-help"], capture_output=True, timeout=20, stdin=subprocess.DEVNULL, check=False
        )
        _help[words] = (shown.stdout + shown.stderr).decode("utf-8", "replace")
    return "-" + flag in _help[words]


def request(port, method, path, body=None, headers=None, timeout=20, **params):
    """An HTTP request to a port of this machine, with exactly these headers."""
    conn = http.client.HTTPConnection(LOOPBACK, port, timeout=timeout)
    try:
        conn.request(method, path + ("?" + urlencode(params) if params else ""), body=body, headers=headers or {})
        answer = conn.getresponse()
        return Reply(answer.status, {k.lower(): v for k, v in answer.getheaders()}, answer.read())
    finally:
        conn.close()


class Cluster:
    """Nodes that know each other.  gateway(i) is the address of the gateway that belongs to node i.

    With one stock nsqd as the subject, all nodes are that nsqd and its own port is the gateway.
    """

    def __init__(self, *args, size=3):
        self.args, self.nodes, self.gateways, self.program, self.seed = args, [], [], None, None
        try:
            self._start(size)
        except BaseException:
            self.close()
            raise

    def _start(self, size):
        if SINGLE:
            self.nodes = [Node(*self.args)] * size
            self.gateways = [(self.nodes[0].tcp_port, None)] * size
            return
        for _ in range(size):
            self.add()
        if PROGRAM:
            self._start_program(size)
        self.settle()

    def add(self):
        """One more node."""
        args = [f"-node-id={len(self.nodes) + 1}"]
        if offers("gossip-address"):
            gossip = PORTS.get()
            args += [f"-gossip-address={LOOPBACK}:{gossip}", "-lookup-tcp-address=", "-lookup-http-address="]
            args += [f"-gossip-seed-address={LOOPBACK}:{self.seed}"] if self.seed else []
            self.seed = self.seed or gossip
        if not PROGRAM:
            ports = PORTS.get(), PORTS.get()
            args += [
                f"-{flag}={LOOPBACK}:{port}"
                for flag, port in zip((surface.TCP_ADDRESS, surface.HTTP_ADDRESS), ports, strict=True)
            ]
            self.gateways.append(ports)
        node = Node(*args, *self.args)
        self.nodes.append(node)
        return node

    def _start_program(self, size):
        ports = PORTS.get(), PORTS.get()
        words = PROGRAM + [
            f"-{flag}={LOOPBACK}:{port}"
            for flag, port in zip((surface.TCP_ADDRESS, surface.HTTP_ADDRESS), ports, strict=True)
        ]
        if offers("gossip-address"):
            words += [f"-lookupd-http-address={LOOPBACK}:{node.http_port}" for node in self.nodes]
        else:
            words += [f"-nsqd-tcp-address={LOOPBACK}:{node.tcp_port}" for node in self.nodes]
        self.log = tempfile.TemporaryFile()
        self.program = spawn(words, self.log)
        self.gateways = [ports] * size
        wait_until(self._program_answers, 10, what="the gateway listens")

    def _program_answers(self):
        if self.program.poll() is not None:
            self.log.seek(0)
            raise StartError("the gateway has ended:\n" + self.log.read()[-2000:].decode("utf-8", "replace"))
        try:
            Conn(self.gateway()).close()
            return True
        except OSError:
            return False

    def settle(self):
        """Returns when all nodes know each other."""
        if not SINGLE and offers("gossip-address"):
            alive = [node for node in self.nodes if node.running()]
            wait_until(
                lambda: all(len(node.get("/nodes").json()["producers"]) == len(alive) for node in alive),
                15,
                what="all nodes know each other",
            )

    def gateway(self, index=0):
        return LOOPBACK, self.gateways[index][0]

    def lookup(self, topic, index=0, **headers):
        return request(self.gateways[index][1], "GET", "/lookup?topic=" + topic, headers=headers)

    def publish(self, index, topic, *bodies):
        """Publishes directly at one node, past the gateway."""
        for body in bodies:
            self.nodes[index].must("/pub", body if isinstance(body, bytes) else body.encode(), topic=topic)

    def counts(self, topic, channel="ch"):
        """Waiting, in-flight and deferred messages of a channel over all nodes."""
        total = [0, 0, 0]
        for node in {id(node): node for node in self.nodes if node.running()}.values():
            stats = node.get("/stats", format="json", topic=topic, channel=channel).json()
            for found in stats["topics"]:
                for one in found["channels"]:
                    values = one["depth"], one["in_flight_count"], one["deferred_count"]
                    total = [a + b for a, b in zip(total, values, strict=True)]
        return tuple(total)

    def close(self):
        if self.program:
            self.program.kill()
            self.program.wait()
        for node in self.nodes:
            node.close()
        PORTS.release(*[port for pair in self.gateways for port in pair if port])


class Taken:
    """The answer to a take."""

    def __init__(self, reply):
        assert reply.status == 200, reply
        self.messages = json.loads(reply.body)["messages"]

    def bodies(self):
        return sorted(message["body"] for message in self.messages)

    def receipts(self):
        return [message["receipt"] for message in self.messages]


def take(node, topic, channel="ch", headers=None, **params):
    """Takes messages; the parameters are those of the request."""
    query = urlencode(dict(params, topic=topic, channel=channel))
    return Taken(node.http("POST", surface.TAKE + "?" + query, headers=headers, timeout=30))


def answer(node, route, *receipts, headers=None, **params):
    """FINISH, REQUEUE or TOUCH for receipts."""
    return node.http("POST", route, body="\n".join(receipts).encode(), headers=headers, **params)


__all__ = [
    "Cluster",
    "Conn",
    "PROGRAM",
    "SINGLE",
    "answer",
    "request",
    "surface",
    "take",
    "unique",
    "wait_until",
]
