"""Real nodes on this machine, and a consumer to put in front of them."""

import ctypes
import json
import os
import re
import shutil
import signal
import socket
import struct
import subprocess
import tempfile
import time
import urllib.parse
import urllib.request
from pathlib import Path

from network import GOSSIP_PORT, Machine

PROGRAM = Path(os.environ.get("GRAPEVINE", Path(__file__).parents[2] / "target/debug/grapevine"))

# A node that is not up by then has failed.
START_SECONDS = 20
ANSWER_SECONDS = 20
POLL_SECONDS = 0.02

PR_SET_PDEATHSIG = 1

PORTS = {"tcp": 4150, "http": 4151, "lookup-tcp": 4160, "lookup-http": 4161, "gossip": GOSSIP_PORT}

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

MESSAGE = 2


def wait(condition, what, seconds=ANSWER_SECONDS, state=str):
    """What `condition` returns as soon as that is something. If it does not, `state` says what there is instead."""
    end = time.monotonic() + seconds
    while not (found := condition()):
        assert time.monotonic() < end, f"not within {seconds} s: {what}\n{state()}"
        time.sleep(POLL_SECONDS)
    return found


def _end_with_parent():
    """A node ends when the tests do, even if they are killed."""
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)


class Server:
    """A process that logs to a file."""

    def __init__(self, command, log_file):
        self._log = log_file
        with open(self._log, "wb") as log:
            self._process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, preexec_fn=_end_with_parent)

    def _logged(self, find, what):
        """What `find` returns for the first line of the log in which it finds something."""
        def look():
            assert self._process.poll() is None, f"the server has ended:\n{self._log.read_text()}"
            *whole_lines, _ = self._log.read_text().split("\n")
            return next(filter(None, map(find, whole_lines)), None)
        return wait(look, f"{what} in {self._log}", START_SECONDS)

    def kill(self):
        """Ends it as a crash would."""
        self._process.kill()
        self._process.wait()


class Admin(Server):
    """A standalone nsqadmin at `http`, which asks `nodes`. It has its pages where a node has them."""

    def __init__(self, nodes):
        self._folder = Path(tempfile.mkdtemp(prefix="grapevine-browser-"))
        command = [PROGRAM, "nsqadmin", "-http-address=127.0.0.1:0", "-base-path=/admin",
                   *(f"-nsqd-http-address={node.http}" for node in nodes)]
        super().__init__(command, self._folder / "log")
        self.http = self._logged(re.compile(r"HTTP: listening.*?([\d.]+:\d+)").search, "the address")[1]

    def close(self):
        self.kill()
        shutil.rmtree(self._folder)


class Node(Server):
    """A node. `http`, `tcp` and `gossip` are its addresses, `host:port`."""

    def __init__(self, folder, seed=None, host="127.0.0.1", ports=None, wrap=(), auth_file=None, flags=()):
        """The system chooses the ports that `ports` does not name. `wrap` is a command that starts another."""
        folder.mkdir()
        ports = dict.fromkeys(("tcp", "http", "lookup-http", "lookup-tcp", "gossip"), 0) | (ports or {})
        command = [
            *wrap, PROGRAM, "nsqd", "-log-format=json", f"-data-path={folder}", f"-broadcast-address={host}",
            "-https-address=", "-max-heartbeat-interval=15m", *flags,
            *(f"-{name}-address={host}:{port}" for name, port in ports.items()),
        ]
        self.secret = auth_file and SECRET
        if auth_file:
            command += ["-http-auth", f"-auth-file={auth_file}"]
        if seed:
            command.append(f"-gossip-seed-address={seed.gossip}")
        super().__init__(command, folder / "log")
        self.gossip = self._told("gossip", "bound")
        self.http = self._told("HTTP: listening", "address")
        self.tcp = self._told("TCP: listening", "address")

    def _told(self, message, field):
        """What the log says about a port."""
        def find(line):
            entry = json.loads(line)
            return entry.get("message") == message and entry[field]
        return self._logged(find, message)

    def ask(self, path, body=None, method=None, **query):
        """The answer to GET, or to POST if there is a body."""
        url = f"http://{self.http}{path}?{urllib.parse.urlencode(query)}"
        headers = {"Authorization": f"Bearer {self.secret}"} if self.secret else {}
        request = urllib.request.Request(url, body, headers, method=method)
        with urllib.request.urlopen(request, timeout=ANSWER_SECONDS) as answer:
            return answer.read()

    def producers(self):
        """The nodes that it lists."""
        return json.loads(self.ask("/nodes"))["producers"]

    def topics(self):
        """Its topics by name, each with its channels by name, as `/stats` has them."""
        topics = json.loads(self.ask("/stats", format="json"))["topics"]
        for topic in topics:
            topic["channels"] = {channel["channel_name"]: channel for channel in topic["channels"]}
        return {topic["topic_name"]: topic for topic in topics}

    def channel(self, topic, name):
        return self.topics()[topic]["channels"][name]

    def create(self, topic, *channels):
        self.ask("/topic/create", b"", topic=topic)
        for channel in channels:
            self.ask("/channel/create", b"", topic=topic, channel=channel)

    def policies(self):
        return json.loads(self.ask("/config/policy", format="json"))["text"]

    def publish(self, topic, *messages):
        self.ask("/mpub", "\n".join(messages).encode(), topic=topic)


class Cluster:
    """Nodes that know each other."""

    def __init__(self, count=3, has_login=False, has_machines=False):
        """With `has_machines`, each node has a machine of its own, and can be cut off."""
        self._folder = Path(tempfile.mkdtemp(prefix="grapevine-browser-"))
        self.nodes = []
        self.consumers = []
        self._machines = [Machine() for _ in range(count)] if has_machines else []
        self._auth_file = self._folder / "auth.toml" if has_login else None
        if has_login:
            self._auth_file.write_text(CLIENTS)
        for machine in self._machines:
            self.add(host=machine.address, ports=PORTS, wrap=machine.wrap)
        while len(self.nodes) < count:
            self.add()

    def add(self, **options):
        """One node more, with the options of Node; all others know it when this returns."""
        seed = self.nodes[0] if self.nodes else None
        node = Node(self._folder / f"node{len(self.nodes) + 1}", seed, auth_file=self._auth_file, **options)
        self.nodes.append(node)
        self.wait_for_all()
        return node

    def wait_for_all(self):
        """Waits until every living node lists the living ones, and no other."""
        living = self.living()
        wait(lambda: all(len(node.producers()) == len(living) for node in living), "all nodes know each other")

    def living(self):
        return [node for node in self.nodes if node._process.poll() is None]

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
        self.nodes[0].ask("/config/policy", text.encode(), "PUT")
        wait(lambda: all(node.policies() == text for node in self.living()), "all nodes have the policies")

    def cut(self, only_gossip=False):
        """Cuts the network between the last node and the others."""
        *others, last = self._machines
        last.ignore(others, only_gossip)
        for machine in others:
            machine.ignore([last], only_gossip)

    def mend(self):
        for machine in self._machines:
            machine.listen()

    def close(self):
        for consumer in self.consumers:
            consumer.close()
        for node in self.nodes:
            node.kill()
        for machine in self._machines:
            machine.close()
        shutil.rmtree(self._folder)


class Consumer:
    """A connection that is subscribed. It takes up to `ready` messages, and answers only in `take`."""

    def __init__(self, node, topic, channel, ready=0, **identity):
        host, port = node.tcp.split(":")
        self._socket = socket.create_connection((host, int(port)), ANSWER_SECONDS)
        self._frames = self._socket.makefile("rb")
        # No test lasts until a heartbeat is due, or a message times out.
        identity = json.dumps({"heartbeat_interval": 900_000, "msg_timeout": 900_000, **identity}).encode()
        self.send(b"  V2IDENTIFY\n" + struct.pack(">I", len(identity)) + identity)
        self._expect_ok()
        if node.secret:
            self.send(b"AUTH\n" + struct.pack(">I", len(node.secret)) + node.secret.encode())
            assert self.read()[0] == 0, "the node takes the secret"
        self.send(f"SUB {topic} {channel}\n".encode())
        self._expect_ok()
        self.send(f"RDY {ready}\n".encode())

    def _expect_ok(self):
        answer = self.read()
        assert answer == (0, b"OK"), answer

    def read(self):
        """Kind and content of the next frame."""
        size, kind = struct.unpack(">II", self._frames.read(8))
        return kind, self._frames.read(size - 4)

    def take(self, count, answer="FIN {}"):
        """The bodies of the next messages. Each gets `answer`, with its id."""
        bodies = []
        while len(bodies) < count:
            kind, frame = self.read()
            if kind == MESSAGE:
                self.send(f"{answer}\n".format(frame[10:26].decode()).encode())
                bodies.append(frame[26:])
        return bodies

    def send(self, command):
        self._socket.sendall(command)

    def close(self):
        self._frames.close()
        self._socket.close()
