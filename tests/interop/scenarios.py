"""The cases, written once for any client. The test files say which client runs which case."""

import random
import time
from itertools import pairwise

from clients import CLIENTS, Consumer, Producer
from cluster import IS_GRAPEVINE, addr, channel_set, eventually, stays
from harness import PORTS, Conn, unique
from rawnsq import Tap

# How long a dead node may stay in the lookups (nsqlookupd sees the closed connection at once).
GONE_S = 15 if IS_GRAPEVINE else 5


def drained(node, topic, channel="ch"):
    """The channel is empty and nothing is in flight."""

    def check():
        s = node.channel(topic, channel)
        assert s and s["depth"] == 0 and s["in_flight_count"] == 0 and s["deferred_count"] == 0, s
        return s

    return eventually(check, 8, what=f"{topic}/{channel} drained on {node}")


def one_client(node, topic, channel="ch", timeout=15):
    """The /stats entry of the only consumer of the channel."""

    def check():
        c = node.clients(topic, channel)
        assert len(c) == 1, c
        return c[0]

    return eventually(check, timeout, what=f"one client of {topic}/{channel} on {node}")


def check_agent(client, entry):
    agent = CLIENTS[client]["agent"]
    assert entry["user_agent"].startswith(agent), (client, entry)


# --------------------------------------------------------------------------- publish and consume


def publish_consume(client, cluster, consumer_client=None):
    node, topic = cluster.node(0), unique()
    node.create(topic, "ch")
    bodies = [f"message {i} äöü" for i in range(60)]
    with (
        Consumer(consumer_client or client, topic, nsqd=[node.tcp], max_in_flight=10) as c,
        Producer(client, node.tcp) as p,
    ):
        c.ready()
        p.ready()
        check_agent(consumer_client or client, one_client(node, topic))
        for b in bodies:
            assert p.pub(topic, b) == "OK"
        c.wait_bodies(bodies)
        assert all(m["attempts"] == 1 and len(m["id"]) == 16 for m in c.messages)
        assert sorted(c.bodies()) == sorted(bodies), "each message exactly once"
        s = drained(node, topic)
        assert (s["message_count"], s["requeue_count"], s["timeout_count"]) == (60, 0, 0)
        counted = [x for x in node.producers() for n in x.get("pub_counts") or [] if n["topic"] == topic]
        assert len(counted) == 1 and counted[0]["pub_counts"][0]["count"] == 60


def backlog_then_consume(client, cluster):
    """Messages wait in the topic until the first channel exists; then the consumer gets them all."""
    node, topic = cluster.node(0), unique()
    bodies = [f"b{i}" for i in range(25)]
    with Producer(client, node.tcp) as p:
        p.ready()
        for b in bodies:
            assert p.pub(topic, b) == "OK"
        assert p.stop() == 0
    assert node.topic(topic)["depth"] == 25
    with Consumer(client, topic, nsqd=[node.tcp], max_in_flight=5) as c:
        c.wait_bodies(bodies)
        drained(node, topic)


def two_channels(client, cluster):
    """Every channel gets each message; two consumers of one channel share them."""
    node, topic = cluster.node(1), unique()
    for ch in ("ch_a", "ch_b"):
        node.create(topic, ch)
    bodies = [f"m{i}" for i in range(40)]
    with (
        Consumer(client, topic, "ch_a", nsqd=[node.tcp], max_in_flight=1) as a1,
        Consumer(client, topic, "ch_a", nsqd=[node.tcp], max_in_flight=1) as a2,
        Consumer(client, topic, "ch_b", nsqd=[node.tcp], max_in_flight=4) as b,
    ):
        cluster.wait_clients(topic, "ch_a", 2, [1])
        cluster.wait_clients(topic, "ch_b", 1, [1])
        node.mpub(topic, bodies)
        b.wait_bodies(bodies)
        eventually(lambda: len(a1.messages) + len(a2.messages) >= 40, 15, what="40 deliveries on channel a")
        assert sorted(a1.bodies() + a2.bodies()) == sorted(bodies)
        assert sorted(b.bodies()) == sorted(bodies)
        drained(node, topic, "ch_a")


def mpub(client, cluster):
    """Binary and unicode bodies, 200 of them, in one MPUB."""
    node, topic = cluster.node(0), unique()
    node.create(topic, "ch")
    rnd = random.Random(1)
    bodies = [rnd.randbytes(rnd.randrange(1, 400)) + i.to_bytes(2, "big") for i in range(195)]
    bodies += [b"\n", b"\x00", "ünï".encode(), b"a b\r\nc", b" "]
    with Producer(client, node.tcp) as p, Consumer(client, topic, nsqd=[node.tcp], max_in_flight=20) as c:
        p.ready()
        one_client(node, topic)
        assert p.mpub(topic, bodies) == "OK"
        c.wait_bodies(bodies)
        assert len(c.messages) == 200
        assert drained(node, topic)["message_count"] == 200


def dpub(client, cluster):
    """A deferred message comes after its delay, not before; a plain one overtakes it."""
    node, topic = cluster.node(0), unique()
    node.create(topic, "ch")
    with Producer(client, node.tcp) as p, Consumer(client, topic, nsqd=[node.tcp], max_in_flight=2) as c:
        p.ready()
        one_client(node, topic)
        start = time.time()
        assert p.dpub(topic, "later", 2500) == "OK"
        assert eventually(lambda: node.channel(topic, "ch")["deferred_count"] == 1, 2)
        assert p.pub(topic, "now") == "OK"
        # a new channel may be scanned for expired messages only after 5 s
        c.wait_bodies(["now", "later"], timeout=10)
        when = {m["body"]: m["t"] - start for m in c.messages}
        assert when["now"] < 2.4 and 2.45 <= when["later"] < 8.5, when
        assert c.attempts_of("later") == [1]
        drained(node, topic)


def large(client, cluster):
    """A body of exactly max-msg-size (1 MiB), not compressible."""
    node, topic = cluster.node(0), unique()
    node.create(topic, "ch")
    body = random.Random(2).randbytes(1024 * 1024)
    with Producer(client, node.tcp) as p, Consumer(client, topic, nsqd=[node.tcp], max_in_flight=2) as c:
        p.ready()
        one_client(node, topic)
        assert p.pub(topic, body, timeout=20) == "OK"
        c.wait_bodies([body], timeout=30)
        assert c.messages[0]["len"] == 1024 * 1024
        drained(node, topic)


def too_large(client, cluster):
    """One byte more is refused; the client reports an error and the node is none the worse."""
    node, topic = cluster.node(0), unique()
    with Producer(client, node.tcp) as p:
        p.ready()
        assert p.pub(topic, "fine") == "OK"
        r = p.pub(topic, b"x" * (1024 * 1024 + 1), timeout=20)
        assert r.startswith("error"), r
    assert node.topic(topic)["message_count"] == 1
    assert node.ping()


# --------------------------------------------------------------------------- answers


def requeue(client, cluster, delay_ms=0):
    node, topic = cluster.node(0), unique()
    node.create(topic, "ch")
    with Consumer(
        client,
        topic,
        nsqd=[node.tcp],
        max_in_flight=2,
        behave={"mode": "requeue", "until": 4, "delay_ms": delay_ms, "only": "again"},
    ) as c:
        one_client(node, topic)
        node.pub(topic, "again")
        node.pub(topic, "once")
        c.wait(lambda es: sum(e.get("attempts") == 4 for e in es) == 1, 25, "the fourth attempt")
        c.wait(lambda es: c.attempts_of("once"), 5, "the other message")  # it may be published after the fourth attempt
        assert c.attempts_of("again") == [1, 2, 3, 4]
        assert c.attempts_of("once") == [1]
        assert len({m["id"] for m in c.messages if m["body"] == "again"}) == 1, "the id never changes"
        if delay_ms:
            at = [m["t"] for m in c.messages if m["body"] == "again"]
            assert all(b - a >= delay_ms / 1000 * 0.95 for a, b in pairwise(at)), at
        s = drained(node, topic)
        assert (s["requeue_count"], s["timeout_count"]) == (3, 0)


def touch(client, short):
    """Without TOUCH the message would time out after 2 s; with it one delivery lasts 7 s."""
    node, topic = short.node(0), unique()
    node.create(topic, "ch")
    with Consumer(
        client,
        topic,
        nsqd=[node.tcp],
        max_in_flight=1,
        msg_timeout_ms=2000,
        behave={"mode": "touch", "every_ms": 1000, "times": 6},
    ) as c:
        one_client(node, topic)
        node.pub(topic, "slow one")
        c.wait_messages(1)
        assert eventually(lambda: node.channel(topic, "ch")["in_flight_count"] == 1, 2)
        stays(lambda: node.channel(topic, "ch")["in_flight_count"] == 1, 6, 0.5, "in flight while touched")
        s = drained(node, topic)
        assert (s["timeout_count"], s["requeue_count"]) == (0, 0)
        assert c.attempts_of("slow one") == [1]


def timeout(client, short):
    """A message that is never answered comes again; the count of attempts grows."""
    node, topic = short.node(0), unique()
    node.create(topic, "ch")
    with Consumer(
        client,
        topic,
        nsqd=[node.tcp],
        max_in_flight=1,
        msg_timeout_ms=2000,
        behave={"mode": "ignore", "until": 3, "only": "forget"},
    ) as c:
        one_client(node, topic)
        node.pub(topic, "forget me")
        c.wait_messages(3, timeout=20)
        assert c.attempts_of("forget me") == [1, 2, 3]
        at = [m["t"] for m in c.messages]
        assert all(1.5 <= b - a <= 8 for a, b in pairwise(at)), at
        s = drained(node, topic)
        assert (s["timeout_count"], s["requeue_count"]) == (2, 0)


def max_in_flight(client, cluster):
    """Exactly max_in_flight messages are out at a time."""
    node, topic = cluster.node(0), unique()
    node.create(topic, "ch")
    bodies = [f"m{i}" for i in range(20)]
    with Consumer(client, topic, nsqd=[node.tcp], max_in_flight=5, behave={"mode": "hold"}) as c:
        one_client(node, topic)
        for i in range(3):  # some libraries begin with RDY 1
            node.pub(topic, f"warm {i}")
        c.wait_messages(3)
        eventually(lambda: one_client(node, topic)["ready_count"] == 5, 15, what="RDY 5")
        node.mpub(topic, bodies)
        c.wait_messages(8)
        stays(lambda: len(c.messages) == 8, 1.0)
        s = node.channel(topic, "ch")
        assert (s["in_flight_count"], s["depth"]) == (5, 15)
        c.send(op="release")
        c.wait_bodies(bodies)
        assert len(c.messages) == 23
        drained(node, topic)


def backoff(client, cluster):
    """Failures make the library send RDY 0; the node then sends nothing until RDY 1."""
    node, topic = cluster.node(0), unique()
    node.create(topic, "ch")
    bodies = ["bad 1"] + [f"good {i}" for i in range(30)]
    with (
        Tap(node) as tap,
        Consumer(
            client,
            topic,
            nsqd=[tap.address],
            max_in_flight=4,
            max_backoff_s=8,
            behave={"mode": "fail", "until": 3, "only": "bad"},
        ) as c,
    ):
        one_client(node, topic)
        node.mpub(topic, bodies)
        c.wait_bodies(bodies, timeout=40)
        c.wait(lambda es: sum(e.get("attempts") == 3 for e in es) == 1, 40, "the third attempt")
        assert c.attempts_of("bad 1") == [1, 2, 3]
        s = drained(node, topic)
        assert s["requeue_count"] == 2 and s["timeout_count"] == 0
        for i in range(6):  # successes lead out of the back-off
            node.pub(topic, f"more {i}")
        eventually(lambda: one_client(node, topic)["ready_count"] >= 4, 30, what="full RDY again")
        rdy = [(t, int(line.split()[1])) for t, line in tap.commands() if line.startswith(b"RDY ")]
        assert 0 in [n for _, n in rdy], rdy
        # A message may already be on its way when RDY 0 is sent, none may come much later.
        got = [t for t, kind, _ in tap.frames() if kind == 2]
        for (t0, n0), (t1, _) in pairwise(rdy):
            if n0 == 0 and t1 - t0 > 0.3:
                assert not [t for t in got if t0 + 0.25 < t < t1], "a message came although RDY was 0"


def heartbeats(client, cluster, interval_s=1, idle_s=3.6):
    """Idle for more than three intervals: heartbeats come and are answered, the connection is kept."""
    node, topic = cluster.node(0), unique()
    node.create(topic, "ch")
    with (
        Tap(node) as tap,
        Tap(node) as ptap,
        Consumer(client, topic, nsqd=[tap.address], heartbeat_s=interval_s) as c,
        Producer(client, ptap.address, heartbeat_s=interval_s) as p,
    ):
        p.ready()
        before = one_client(node, topic)
        assert p.pub(topic, "first") == "OK"
        c.wait_bodies(["first"])
        time.sleep(idle_s)
        n = int(idle_s / interval_s) - 1
        for t, what in ((tap, "consumer"), (ptap, "producer")):
            beats = [f for f in t.frames() if f[1:] == (0, b"_heartbeat_")]
            assert len(beats) >= n, f"{what} got {len(beats)} heartbeats"
            nops = [x for x in t.commands() if x[1] == b"NOP"]
            assert len(nops) >= len(beats) - 1, f"{what} answered {len(nops)} of {len(beats)}"
            assert len(t.pairs) == 1, f"the {what} had to connect again"
        assert one_client(node, topic)["connect_ts"] == before["connect_ts"]
        assert p.pub(topic, "second") == "OK"
        c.wait_bodies(["second"])


def graceful_close(client, cluster):
    """After the library's close nothing of it is left on the node and later messages wait."""
    node, topic = cluster.node(0), unique()
    node.create(topic, "ch")
    with Tap(node) as tap, Consumer(client, topic, nsqd=[tap.address], max_in_flight=3) as c:
        one_client(node, topic)
        node.mpub(topic, ["a", "b", "c"])
        c.wait_bodies(["a", "b", "c"])
        drained(node, topic)
        assert c.stop() == 0
        assert c.of("closed")
        eventually(lambda: not node.clients(topic, "ch"), 5, what="no client left")
        if "cls" in CLIENTS[client]["can"].split():
            assert [x for x in tap.commands() if x[1] == b"CLS"], tap.commands()
    node.pub(topic, "later")
    eventually(lambda: node.channel(topic, "ch")["depth"] == 1, 3)
    with Consumer(client, topic, nsqd=[node.tcp]) as c:
        c.wait_bodies(["later"])
        assert c.attempts_of("later") == [1]
        drained(node, topic)


# --------------------------------------------------------------------------- discovery


def discover(client, cluster, per_node=15):
    """The topic is on all nodes; the consumer knows only the lookups."""
    topic = unique()
    n = len(cluster.nodes)
    for node in cluster.nodes:
        node.create(topic, "ch")
    cluster.wait_topic(topic, range(n))
    with Consumer(client, topic, lookupd=cluster.lookup_http_addresses(), max_in_flight=3 * n) as c:
        cluster.wait_clients(topic, "ch", 1)
        bodies = []
        for node in cluster.nodes:
            mine = [f"node{node.index} m{i}" for i in range(per_node)]
            node.mpub(topic, mine)
            bodies += mine
        c.wait_bodies(bodies, timeout=25)
        assert sorted(c.bodies()) == sorted(bodies)
        for node in cluster.nodes:
            drained(node, topic)


def discover_only_producers(client, cluster):
    """A consumer connects to the nodes that have the topic, not to the others."""
    topic = unique()
    cluster.node(1).create(topic, "ch")
    cluster.wait_topic(topic, [1])
    with Consumer(client, topic, lookupd=cluster.lookup_http_addresses(), max_in_flight=3) as c:
        cluster.wait_clients(topic, "ch", 1, [1])
        cluster.node(1).pub(topic, "here")
        c.wait_bodies(["here"])
        time.sleep(1.2)
        for i in (0, 2):
            assert cluster.node(i).topic(topic) is None


def topic_appears_later(client, cluster):
    """The consumer starts before the topic exists anywhere and finds it by polling."""
    topic = unique()
    with Consumer(client, topic, lookupd=cluster.lookup_http_addresses(), max_in_flight=3) as c:
        c.ready()
        time.sleep(1.0)
        cluster.node(2).pub(topic, "hello")
        c.wait_bodies(["hello"], timeout=15)
        cluster.node(0).pub(topic, "hello from 0")
        c.wait_bodies(["hello from 0"], timeout=15)
        drained(cluster.node(2), topic)


def node_joins(client, new_cluster):
    """A third node is added while the consumer runs."""
    cluster, topic = new_cluster(2), unique()
    for node in cluster.nodes:
        node.create(topic, "ch")
    cluster.wait_topic(topic, [0, 1])
    with Consumer(client, topic, lookupd=cluster.lookup_http_addresses(), max_in_flight=6) as c:
        cluster.wait_clients(topic, "ch", 1)
        third = cluster.add()
        third.pub(topic, "from the third")
        c.wait_bodies(["from the third"], timeout=20)
        for node in cluster.nodes:
            node.pub(topic, f"again {node.index}")
        c.wait_bodies([f"again {i}" for i in range(3)])
        cluster.wait_topic(topic, [0, 1, 2])


def node_dies(client, new_cluster, rejoin=False):
    """SIGKILL of one of three nodes while consuming: the others go on."""
    cluster, topic = new_cluster(3), unique()
    for node in cluster.nodes:
        node.create(topic, "ch")
    cluster.wait_topic(topic, [0, 1, 2])
    with Consumer(client, topic, lookupd=cluster.lookup_http_addresses(), max_in_flight=6, msg_timeout_ms=3000) as c:
        cluster.wait_clients(topic, "ch", 1)
        for node in cluster.nodes:
            node.mpub(topic, [f"before {node.index} {i}" for i in range(20)])
        c.wait_bodies([f"before {j} {i}" for j in range(3) for i in range(20)])
        drained(cluster.node(2), topic)
        cluster.kill(2)
        late = []
        for i in range(30):
            for j in (0, 1):
                cluster.node(j).pub(topic, f"after {j} {i}")
                late.append(f"after {j} {i}")
            time.sleep(0.03)
        c.wait_bodies(late, timeout=25)
        cluster.wait_topic(topic, [0, 1], timeout=GONE_S + 2)
        for j in (0, 1):
            drained(cluster.node(j), topic)
        if rejoin:
            cluster.restart(2)
            cluster.node(2).pub(topic, "back")
            c.wait_bodies(["back"], timeout=40)


# --------------------------------------------------------------------------- negotiation


def negotiate(client, cluster, features, certs=None):
    """features: of tls, snappy, deflate. Both directions, small, compressible and random bodies."""
    node, topic = cluster.node(0), unique()
    node.create(topic, "ch")
    rnd = random.Random(3)
    bodies = ["small", b"compressible " * 20000, rnd.randbytes(200_000), b"\x00" * 70_000, rnd.randbytes(65536)]
    options = {f: True for f in features if f != "tls"}
    if "tls" in features:
        options["tls"] = {"ca": certs.ca[0]}
    with (
        Producer(client, node.tcp, **options) as p,
        Consumer(client, topic, nsqd=[node.tcp], max_in_flight=3, **options) as c,
    ):
        p.ready()
        entry = one_client(node, topic)
        for f in ("tls", "snappy", "deflate"):
            assert entry[f] == (f in features), (f, entry)
        if "tls" in features:
            assert entry["tls_version"] in ("TLS1.2", "TLS1.3"), entry
        for b in bodies:
            assert p.pub(topic, b) == "OK"
        multi = [f"multi {i}" for i in range(50)]
        assert p.mpub(topic, multi) == "OK"
        c.wait_bodies(bodies + multi, timeout=30)
        assert len(c.messages) == len(bodies) + 50, "each message once"
        mine = [x for x in node.producers() for n in x.get("pub_counts") or [] if n["topic"] == topic]
        assert len(mine) == 1 and all(mine[0][f] == (f in features) for f in ("tls", "snappy", "deflate")), mine
        drained(node, topic)


def auth(client, cluster, server):
    node, topic = cluster.node(0), unique()
    with (
        Producer(client, node.tcp, auth="all") as p,
        Consumer(client, topic, nsqd=[node.tcp], auth="all", max_in_flight=2) as c,
    ):
        p.ready()
        entry = one_client(node, topic)
        assert entry["authed"] is True and entry["auth_identity"] == "joe", entry
        assert entry["auth_identity_url"] == "http://joe.example"
        for i in range(5):
            assert p.pub(topic, f"m{i}") == "OK"
        c.wait_bodies([f"m{i}" for i in range(5)])
        drained(node, topic)
    asked = [r.query for r in server.requests if r.query["secret"] == ["all"] and r.path == "/auth"]
    assert asked and all(q["tls"] == ["false"] and q["remote_ip"] == ["127.0.0.1"] for q in asked)


def auth_refused(client, cluster):
    """A wrong secret gets nothing; a read-only one cannot publish."""
    node, topic = cluster.node(0), unique()
    node.create(topic, "ch")
    node.pub(topic, "secret thing")
    with Consumer(client, topic, nsqd=[node.tcp], auth="wrong") as c:
        time.sleep(1.5)
        assert not c.messages
        assert not node.clients(topic, "ch")
    s = node.channel(topic, "ch")
    assert (s["depth"], s["in_flight_count"], s["message_count"]) == (1, 0, 1)
    with Consumer(client, topic, nsqd=[node.tcp], auth="read") as c:
        c.wait_bodies(["secret thing"])
        drained(node, topic)


def two_lookups(client, new_cluster):
    """Both lookups (or all nodes) name the same producers: no second connection, no message twice."""
    cluster, topic = new_cluster(2, lookupds=2), unique()
    for node in cluster.nodes:
        node.create(topic, "ch")
    cluster.wait_topic(topic, [0, 1])
    with Consumer(client, topic, lookupd=cluster.lookup_http_addresses(), max_in_flight=4, poll_s=1) as c:
        cluster.wait_clients(topic, "ch", 1)
        time.sleep(2.5)
        for node in cluster.nodes:
            assert len(node.clients(topic, "ch")) == 1
            node.mpub(topic, [f"{node.index} {i}" for i in range(10)])
        c.wait_bodies([f"{j} {i}" for j in range(2) for i in range(10)])
        assert len(c.messages) == 20


def one_lookup_down(client, cluster):
    """One of the configured lookup addresses refuses connections."""
    topic, port = unique(), PORTS.get()
    try:
        cluster.node(0).create(topic, "ch")
        cluster.wait_topic(topic, [0])
        lookups = [addr(port), cluster.lookup_http_addresses()[0]]
        with Consumer(client, topic, lookupd=lookups, max_in_flight=2) as c:
            cluster.wait_clients(topic, "ch", 1, [0])
            cluster.node(0).pub(topic, "found")
            c.wait_bodies(["found"])
    finally:
        PORTS.release(port)


def first_pub_creates_known_channels(cluster, publish):
    """A node that gets a topic's first message knows the channels that exist elsewhere in time."""
    topic = unique()
    for ch in ("one", "two"):
        cluster.node(0).create(topic, ch)
    cluster.node(1).create(topic, "three")
    with Conn(cluster.node(0)) as e:
        e.sub(topic, "eph#ephemeral")
        want = {"one", "two", "three", "eph#ephemeral"}
        for a in cluster.lookup_http_addresses():
            eventually(lambda a=a: channel_set(a, topic) == want, 5, what=f"{want} in {a}/channels")
        third = cluster.node(2)
        assert third.topic(topic) is None
        publish(third, topic, b"the first")
        for ch in ("one", "two", "three"):
            eventually(lambda ch=ch: third.channel(topic, ch)["depth"] == 1, 3, what=f"the first message in {ch}")
        assert {c["channel_name"] for c in third.topic(topic)["channels"]} == want - {"eph#ephemeral"}
        assert third.topic(topic)["depth"] == 0
    for ch in ("one", "two", "three"):
        with Conn(third) as c:
            [m] = c.sub(topic, ch).rdy(1).read_messages(1)
            assert (m.body, m.attempts) == (b"the first", 1)
        drained(third, topic, ch)
