"""Real nodes on this machine, and a consumer to put in front of them."""

import json
import os
import re
import shutil
import tempfile
import time
from pathlib import Path

from harness import machines
from harness.node import Node
from harness.process import Process
from harness.wire import MESSAGE, Access, Connection

PROGRAM = Path(os.environ.get("GRAPEVINE", Path(__file__).parents[2] / "target/debug/grapevine"))

# A node that is not up by then has failed.
START_SECONDS = 20
ANSWER_SECONDS = 20
POLL_SECONDS = 0.02

# A server ends when the tests do, even if they are killed.
END_WITH_PARENT = ("setpriv", "--pdeathsig", "KILL")

PORTS = {"tcp": 4150, "http": 4151, "lookup-tcp": 4160, "lookup-http": 4161, "gossip": 4162}

# With `-http-auth`, joe may read and ann may do everything. Tests are ann, unless they use the browser.
SECRET = "ann's secret"
CLIENTS = f"""
[[client]]
identity = "joe"
secret = "joe's secret"
http = ["read"]
[[client]]
identity = "ann"
secret = "{SECRET}"
http = ["admin"]
permit = [{{ topic = ".*", channels = [".*"], permissions = ["subscribe", "publish"] }}]
"""


def wait(condition, what, seconds=ANSWER_SECONDS, state=str):
    """What `condition` returns as soon as that is something. If it does not, `state` says what there is instead."""
    end = time.monotonic() + seconds
    while not (found := condition()):
        assert time.monotonic() < end, f"not within {seconds} s: {what}\n{state()}"
        time.sleep(POLL_SECONDS)
    return found


def _logged(server, find, what):
    """What `find` returns for the first line of the server's log in which it finds something."""
    def look():
        server.check_running()
        *whole_lines, _ = server.log.read_text().split("\n")
        return next(filter(None, map(find, whole_lines)), None)
    return wait(look, f"{what} in {server.log}", START_SECONDS)


def _logged_port(node, message, field):
    """The port that a node has bound, by its line of the log with this message."""
    def find(line):
        entry = json.loads(line)
        return entry.get("message") == message and entry[field]
    return int(_logged(node, find, message).rpartition(":")[2])


class Admin:
    """A standalone nsqadmin at `http`, which asks `nodes`. It has its pages where a node has them."""

    def __init__(self, nodes, role="nsqd"):
        """With the `role` lookupd, it asks them as lookups."""
        self._folder = Path(tempfile.mkdtemp(prefix="grapevine-browser-"))
        command = [*END_WITH_PARENT, PROGRAM, "nsqadmin", "-http-address=127.0.0.1:0", "-base-path=/admin",
                   *(f"-{role}-http-address={node.http}" for node in nodes)]
        self._process = Process("nsqadmin", command, self._folder / "log")
        self._process.launch()
        self.http = _logged(self._process, re.compile(r"HTTP: listening.*?([\d.]+:\d+)").search, "the address")[1]

    def close(self):
        self._process.discard()
        shutil.rmtree(self._folder)


class Cluster:
    """Nodes that know each other."""

    def __init__(self, count=3, has_login=False, has_machines=False, first_machine=1, flags=()):
        """With `has_machines`, each node has a machine that can be cut off. No two clusters may share their numbers."""
        self._folder = Path(tempfile.mkdtemp(prefix="grapevine-browser-"))
        self.nodes = []
        self.consumers = []
        self._machines = [machines.Machine(first_machine + number) for number in range(count)] if has_machines else []
        self._auth_file = self._folder / "auth.toml" if has_login else None
        if has_login:
            self._auth_file.write_text(CLIENTS)
        for machine in self._machines:
            self.add(host=machine.address, ports=PORTS, wrap=machine.prefix, flags=flags)
        while len(self.nodes) < count:
            self.add(flags=flags)

    def add(self, host="127.0.0.1", ports=None, wrap=(), flags=()):
        """One node more; all others know it when this returns.

        Without `ports`, the system chooses them. `wrap` is a command that starts another.
        """
        flags = ["-log-format=json", "-https-address=", "-max-heartbeat-interval=15m", *flags]
        access = Access()
        if self._auth_file:
            flags += ["-http-auth", f"-auth-file={self._auth_file}"]
            access.secret = SECRET
        if self.nodes:
            flags.append(f"-gossip-seed-address={self.nodes[0].gossip}")
        program = [*END_WITH_PARENT, *wrap, PROGRAM, "nsqd"]
        node = Node(f"node{len(self.nodes) + 1}", self._folder, program, host, ports or dict.fromkeys(PORTS, 0), flags,
                    access, ANSWER_SECONDS)
        node.launch()
        node.ports["gossip"] = _logged_port(node, "gossip", "bound")
        node.ports["http"] = _logged_port(node, "HTTP: listening", "address")
        node.ports["tcp"] = _logged_port(node, "TCP: listening", "address")
        self.nodes.append(node)
        self.wait_for_all()
        return node

    def wait_for_all(self):
        """Waits until every living node lists the living ones, and no other."""
        living = self.living()
        wait(lambda: all(len(node.producers()) == len(living) for node in living), "all nodes know each other")

    def living(self):
        return [node for node in self.nodes if node.is_started]

    def publish(self, topic, count=1):
        """`count` messages through each node; when this returns, each knows that all have the topic."""
        for node in self.living():
            node.publish(topic, *(f"message {number}" for number in range(count)))
        self.wait_for_topic(topic)

    def wait_for_topic(self, topic):
        """Waits until each living node knows that all of them have the topic."""
        living = self.living()
        wait(lambda: all(sum(topic in one["topics"] for one in node.producers()) == len(living) for node in living),
             f"all list {topic}")

    def set_policies(self, text):
        self.nodes[0].ask("PUT", "/config/policy", text.encode())
        wait(lambda: all(node.policies() == text for node in self.living()), "all nodes have the policies")

    def cut(self, only_gossip=False):
        """Cuts the network between the last node and the others."""
        machines.partition([self._machines[-1].address], PORTS["gossip"] if only_gossip else None)

    def close(self):
        for consumer in self.consumers:
            consumer.close()
        for node in self.nodes:
            node.discard()
        for machine in self._machines:
            machine.close()
        shutil.rmtree(self._folder)


class Consumer:
    """A connection that is subscribed. It takes up to `ready` messages, and answers only in `take`."""

    def __init__(self, node, topic, channel, ready=0, **identity):
        # The secret follows IDENTIFY, as with stock clients.
        self._connection = Connection(node.address("tcp"), Access(), ANSWER_SECONDS)
        # No test lasts until a heartbeat is due, or a message times out.
        identity = {"heartbeat_interval": 900_000, "msg_timeout": 900_000, **identity}
        self._connection.command("IDENTIFY", json.dumps(identity).encode())
        if node.access.secret:
            self._connection.answer_to("AUTH", node.access.secret.encode())
        self._connection.command(f"SUB {topic} {channel}")
        self.send(f"RDY {ready}")

    def read(self):
        """Kind and content of the next frame."""
        frame = self._connection.frame(ANSWER_SECONDS)
        assert frame is not None, f"no frame within {ANSWER_SECONDS} s"
        return frame

    def take(self, count, answer="FIN {}"):
        """The bodies of the next messages. Each gets `answer`, with its id."""
        bodies = []
        while len(bodies) < count:
            kind, frame = self.read()
            if kind == MESSAGE:
                self.send(answer.format(frame[10:26].decode()))
                bodies.append(frame[26:])
        return bodies

    def send(self, line):
        self._connection.send(line)

    def close(self):
        self._connection.close()
