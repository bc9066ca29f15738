"""Lists what the program offers on its command line and over HTTP, as sets of lines."""

import re
import subprocess
import time

from harness import consumer, server_command, wait_until
from support import free_address, running_pair, set_policy

POLICY = '[[policy]]\ntopic = "t"\nretention = "1h"\n\n[[policy]]\ntopic = "t"\nchannel = "bad"\nmax_attempts = 1\n'
QUEUE = "topic=t&channel=c"
# The order matters, because the last requests delete what the others ask about.
REQUESTS = f"""\
GET /ping
GET /info
GET /stats?format=json
GET /metrics
GET /config/log_level
GET /config/policy?format=json
GET /lookup?topic=t
GET /topics
GET /channels?topic=t
GET /nodes
GET /members
GET /drain
GET /replicas
GET /topic/replicas?topic=t
POST /topic/replicas?topic=t&n=2
GET /health/live
GET /health/ready
GET /ready
GET /health/troubles
GET /channel/peek?{QUEUE}
GET /channel/seek?{QUEUE}&to=oldest
GET /dead?topic=t&channel=bad
POST /dead/return?topic=t&channel=bad
POST /pub?topic=t&key=k&id=i
POST /mpub?topic=t
POST /channel/seek?{QUEUE}&to=oldest
GET /admin/api/topics
GET /admin/api/channels
GET /admin/api/nodes
GET /admin/api/topics/t
POST /channel/pause?{QUEUE}
POST /channel/unpause?{QUEUE}
POST /topic/pause?topic=t
POST /topic/unpause?topic=t
GET /health/serving
GET /health/cluster
GET /history
GET /history/usage
GET /admin/api/history
GET /topic/peek?topic=t
POST /cluster/pause?{QUEUE}
POST /cluster/unpause?{QUEUE}
POST /backup
GET /backup
DELETE /backup
POST /cluster/create?topic=u
POST /cluster/empty?topic=u
POST /cluster/delete?topic=u
POST /channel/empty?{QUEUE}
POST /topic/empty?topic=t
DELETE /config/policy
POST /channel/delete?{QUEUE}
POST /topic/delete?topic=t
POST /drain
DELETE /drain
POST /undrain
""".splitlines()

COMMAND = re.compile(r"^  (\w+) {2,}", re.M)
NSQ_FLAG = re.compile(r"^  (-[a-z][\w-]+)", re.M)
LONG_FLAG = re.compile(r"^ +(?:-\w, )?(--[a-z][\w-]+)", re.M)


def output_of(*args):
    done = subprocess.run([server_command()[0], *args], capture_output=True, text=True, timeout=20, check=False)
    return done.stdout + done.stderr


def command_line():
    """The commands, subcommands and flags that the help texts name."""
    lines = set()
    for command in COMMAND.findall(output_of("--help")):
        usage = output_of(command, "-help" if command == "nsqd" else "--help")
        lines.add(command)
        lines.update(f"{command} {flag}" for flag in NSQ_FLAG.findall(usage) + LONG_FLAG.findall(usage))

        for subcommand in COMMAND.findall(usage.partition("Commands:")[2].split("\n\n")[0]):
            lines.add(f"{command} {subcommand}")
            if subcommand != "help":
                flags = LONG_FLAG.findall(output_of(command, subcommand, "--help"))
                lines.update(f"{command} {subcommand} {flag}" for flag in flags)
    return lines


def fields(value, path=""):
    """The paths of all fields. Keys that are data, such as ids and addresses, are left out."""
    if isinstance(value, list):
        for item in value:
            yield from fields(item, path + "[]")
    elif isinstance(value, dict):
        for key, item in value.items():
            if re.fullmatch(r"[a-z_][a-z_0-9]*", key) and not re.fullmatch(r"[0-9a-f]{16}", key):
                yield f"{path}.{key}"
                yield from fields(item, f"{path}.{key}")


def http_api():
    """The routes, statuses, JSON fields and metrics of a node with replicas, a consumer, dead letters and a gateway."""
    gateway = f"-gateway-tcp-address={free_address()}", f"-gateway-http-address={free_address()}"
    with running_pair("-replicas=2", first_flags=gateway) as (node, _):
        set_policy(node, POLICY)
        node.create("t", "c")
        node.create("t", "bad")
        time.sleep(2)  # The other node learns of the channels.
        node.must("/mpub", "1\n2\n3\n4", topic="t")

        with consumer(node, "t", "bad") as failing:
            failing.read_message()

        # Both channels keep a consumer, or /health/cluster would soon answer 503.
        with consumer(node, "t", "c") as holder, consumer(node, "t", "bad"):
            holder.read_message()
            wait_until(lambda: node.get("/dead", topic="t", channel="bad").status == 200, 30, what="a dead letter")
            time.sleep(2)  # The nodes exchange their statistics.
            wait_until(lambda: b"grapevine_topics " in node.get("/metrics").body, 30, what="metrics of the queues")
            return ask_everything(node)


def ask_everything(node):
    lines = set()

    def ask(method, path):
        reply = node.http(method, path, "x" if "pub?" in path else None)
        route = f"{method} {path.split('?')[0]}"
        lines.add(f"{route} {reply.status}")
        if path == "/metrics":
            lines.update(f"{route} {metric}" for metric in re.findall(r"^# TYPE (\w+ \w+)", reply.body.decode(), re.M))
        elif reply.body.startswith(b"{"):
            lines.update(f"{route} {field}" for field in fields(reply.json()))
        return reply

    for verb in "touch", "requeue", "finish":
        receipt = ask("POST", f"/message/take?{QUEUE}&wait=5s").json()["messages"][0]["receipt"]
        ask("POST", f"/message/{verb}?receipt={receipt}")
        node.must("/pub", "more", topic="t")
    for request in REQUESTS:
        ask(*request.split())
    return lines
