"""What only grapevine does: every node is nsqd and nsqlookupd, and the nodes gossip."""

import time

import pytest
from clients import Consumer
from cluster import channel_set, eventually, get, get_json, lookup, node_set, post, producer_set, stays, topic_set
from harness import LOOPBACK, Conn, unique
from rawnsq import LookupV1
from views import addresses, disagreements, key, lookup_view, lookup_wrong, nodes_view, topic_somewhere, within

pytestmark = pytest.mark.grapevine_only


def test_five_nodes_agree(new_cluster):
    """One seed; within 5 s every node gives the same answers, on both of its HTTP addresses."""
    c = new_cluster(5, seeds=(0,), wait=False)
    for n in c.nodes:
        eventually(n.ping, 10)
    topics = {
        unique(): ((0,), {"c0"}),
        unique(): ((1, 3), {"a", "b"}),
        unique(): ((0, 1, 2, 3, 4), {"all"}),
        unique(): ((4,), set()),
    }
    for t, (where, channels) in topics.items():
        for i in where:
            c.node(i).create(t)
            for ch in channels:
                c.node(i).create(t, ch)
    within(5, lambda: disagreements(c, range(5), topics), "all five nodes agree")
    stays(lambda: not disagreements(c, range(5), topics), 2, 0.5)


def test_producer_fields_everywhere(new_cluster):
    """A producer looks the same from every node (remote_address aside)."""
    c, topic = new_cluster(3, nsqd_args=["-topology-region=eu", "-topology-zone=z9"]), unique()
    c.node(1).create(topic, "c")
    within(3, lambda: lookup_wrong(c, topic, [1]), "the topic everywhere")
    info = get_json(c.node(1).web, "/info")
    for _, a in addresses(c):
        d = get_json(a, f"/lookup?topic={topic}")
        [p] = d["producers"]
        assert {k: v for k, v in p.items() if k != "remote_address"} == {
            "hostname": info["hostname"],
            "broadcast_address": LOOPBACK,
            "tcp_port": c.node(1).tcp_port,
            "http_port": c.node(1).http_port,
            "version": info["version"],
            "topology_zone": "z9",
            "topology_region": "eu",
        }, a
        assert get(a, "/lookup?topic=never_" + topic).status == 404
        assert get(a, "/lookup").json() == {"message": "MISSING_ARG_TOPIC"}


def test_new_topic_within_two_seconds(new_cluster):
    """Created on node 3 (by a first message), in node 5's /lookup; ten times."""
    c = new_cluster(5)
    for _ in range(10):
        topic = unique()
        c.node(2).pub(topic, "x")
        within(
            2,
            lambda topic=topic: [] if lookup_view(c.node(4).lookup_http, topic) == {key(c.node(2))} else ["not yet"],
            f"{topic} in node 5's /lookup",
        )
    within(2, lambda: lookup_wrong(c, topic, [2]), "and in everyone's")


def test_many_topics(new_cluster):
    """200 topics with two channels each on every node: /topics and /channels agree."""
    c, base = new_cluster(4), unique()
    topics = {}
    for i in range(200):
        t = f"{base}.{i}"
        c.node(i % 4).create(t)
        for ch in ("one", "two"):
            c.node(i % 4).must("/channel/create", topic=t, channel=ch)
        topics[t] = ((i % 4,), {"one", "two"})

    def wrong():
        out = [
            f"{a}: {len(set(topics) - topic_set(a))} topics missing"
            for _, a in addresses(c)
            if not set(topics) <= topic_set(a)
        ]
        return out or disagreements(c, range(4), dict(list(topics.items())[::20]), http_too=False)

    within(10, wrong, "200 topics everywhere")


def test_kill_and_restart(new_cluster):
    """SIGKILL: gone from every /lookup within 15 s; restart: back within 5 s, once."""
    c, topic = new_cluster(4), unique()
    for i in (0, 2):
        c.node(i).create(topic, "c")
    within(5, lambda: disagreements(c, range(4), {topic: ((0, 2), {"c"})}), "before")
    c.kill(2)
    within(15, lambda: lookup_wrong(c, topic, [0]), "the killed node is gone from /lookup")
    within(15, lambda: disagreements(c, [0, 1, 3], {topic: ((0,), {"c"})}), "and from /nodes")
    c.restart(2)
    within(5, lambda: disagreements(c, range(4), {topic: ((0, 2), {"c"})}), "the node is back, once")
    stays(lambda: not disagreements(c, range(4), {topic: ((0, 2), {"c"})}), 8, 0.5, "no ghost afterwards")


def test_quick_restart(new_cluster):
    """SIGKILL and an immediate restart, three times: never listed twice, back within 5 s."""
    c, topic = new_cluster(3), unique()
    c.node(1).create(topic, "c")
    within(5, lambda: disagreements(c, range(3), {topic: ((1,), {"c"})}), "before")
    for _ in range(3):
        c.kill(1)
        c.restart(1)
        within(5, lambda: disagreements(c, range(3), {topic: ((1,), {"c"})}), "back")
    stays(
        lambda: not disagreements(c, range(3), {topic: ((1,), {"c"})}),
        16,
        1,
        "the old incarnation's death is not held against the new one",
    )


def test_graceful_leave(new_cluster):
    """SIGTERM: gone everywhere within 2 s of the exit, exit status 0."""
    c, topic = new_cluster(4), unique()
    for i in (1, 3):
        c.node(i).create(topic)
    within(5, lambda: lookup_wrong(c, topic, [1, 3]), "before")
    assert c.stop(3) == 0
    within(2, lambda: lookup_wrong(c, topic, [1]), "gone from /lookup")
    within(2, lambda: disagreements(c, [0, 1, 2], {topic: ((1,), set())}), "gone from /nodes")
    c.restart(3)
    within(5, lambda: lookup_wrong(c, topic, [1, 3]), "back")


def test_frozen_node_recovers(new_cluster):
    """SIGSTOP for 30 s, SIGCONT: listed again everywhere within 15 s, its own view is whole, it works."""
    c, topic = new_cluster(4), unique()
    for i in (0, 2):
        c.node(i).create(topic, "c")
    within(5, lambda: disagreements(c, range(4), {topic: ((0, 2), {"c"})}), "before")
    c.pause(2)
    late = unique()
    try:
        time.sleep(5)
        c.node(0).create(late)  # something it has to catch up with
        time.sleep(25)
        others = [c.node(i) for i in (0, 1, 3)]
        for n in others:
            assert {key(o) for o in others} <= node_set(n.lookup_http), "the others must not suspect each other"
    finally:
        c.resume(2)
    within(15, lambda: disagreements(c, range(4), {topic: ((0, 2), {"c"}), late: ((0,), set())}), "recovered")
    c.node(2).pub(topic, "still alive")
    with Conn(c.node(2)) as v:
        v.sub(topic, "c").rdy(1)
        assert v.read_message(10).body == b"still alive"
    stays(lambda: not disagreements(c, range(4), {topic: ((0, 2), {"c"})}, http_too=False), 5, 0.5)


def test_join_through_another_node(new_cluster):
    """The seed is killed; a new node joins through a different one."""
    c, topic = new_cluster(3, seeds=(0,)), unique()
    c.node(2).create(topic)
    within(5, lambda: lookup_wrong(c, topic, [2]), "before")
    c.kill(0)
    c.add(seeds=[2])
    within(15, lambda: disagreements(c, [1, 2, 3], {topic: ((2,), set())}), "three nodes without the old seed")
    c.node(3).pub(topic, "x")
    within(2, lambda: lookup_wrong(c, topic, [2, 3]), "the new node's topic")


def test_dead_seed_first(new_cluster):
    """Of two seeds the first is dead: the node still joins (and starts although a seed is dead)."""
    c, topic = new_cluster(3), unique()
    c.node(1).create(topic)
    c.kill(0)
    c.add(seeds=[0, 1])
    within(20, lambda: disagreements(c, [1, 2, 3], {topic: ((1,), set())}), "joined")


def test_full_restart(new_cluster):
    """All nodes are killed and started again: the cluster and its topics are whole again."""
    c = new_cluster(4)
    topics = {unique(): ((0, 3), {"c"}), unique(): ((1,), {"d"}), unique(): ((2,), set())}
    for t, (where, channels) in topics.items():
        for i in where:
            c.node(i).create(t)
            for ch in channels:
                c.node(i).create(t, ch)
    within(5, lambda: disagreements(c, range(4), topics), "before")
    for i in range(4):
        assert c.stop(i) == 0
    for i in (0, 1, 2, 3):
        c.restart(i, seeds=[0] if i else [])
    within(10, lambda: disagreements(c, range(4), topics), "after a graceful restart of all")
    for i in range(4):
        c.kill(i)
    for i in (3, 2, 1, 0):
        c.restart(i, seeds=[0, 3])
    within(15, lambda: disagreements(c, range(4), topics), "after a kill of all, started in another order")


def test_deleted_topic_stays_away(new_cluster):
    """As nsqadmin deletes: on every lookup, then on every producer. No gossip brings it back."""
    c, topic = new_cluster(4), unique()
    for i in (1, 2):
        c.node(i).create(topic, "c")
    within(5, lambda: disagreements(c, range(4), {topic: ((1, 2), {"c"})}), "before")
    for a in c.lookup_http_addresses():
        assert post(a, f"/topic/delete?topic={topic}").status == 200
    for i in (1, 2):
        c.node(i).delete_topic(topic)
    within(5, lambda: topic_somewhere(c, topic), "gone everywhere")
    stays(lambda: not topic_somewhere(c, topic), 15, 0.5, "and stays away")
    c.node(3).pub(topic, "again")
    within(2, lambda: lookup_wrong(c, topic, [3]), "a new topic of the same name is another matter")
    assert channel_set(c.node(0).lookup_http, topic) == set(), "the old channels do not come back"


def test_deleted_while_one_is_down(new_cluster):
    """A topic is deleted while a node without it is down: that node does not bring it back."""
    c, topic = new_cluster(3), unique()
    c.node(0).create(topic, "c")
    within(5, lambda: lookup_wrong(c, topic, [0]), "before")
    c.kill(2)
    within(15, lambda: disagreements(c, [0, 1], {}), "node 3 is gone")
    for a in c.lookup_http_addresses():
        assert post(a, f"/topic/delete?topic={topic}").status == 200
    c.node(0).delete_topic(topic)
    within(5, lambda: topic_somewhere(c, topic), "gone")
    c.restart(2)
    within(5, lambda: disagreements(c, range(3), {}), "node 3 is back")
    stays(lambda: not topic_somewhere(c, topic), 6, 0.5, "still gone")


def test_deleted_channel(new_cluster):
    c, topic = new_cluster(3), unique()
    for i in (0, 1):
        for ch in ("keep", "drop"):
            c.node(i).create(topic, ch)
    within(5, lambda: disagreements(c, range(3), {topic: ((0, 1), {"keep", "drop"})}), "before")
    for a in c.lookup_http_addresses():
        assert post(a, f"/channel/delete?topic={topic}&channel=drop").status in (200, 404)
    for i in (0, 1):
        c.node(i).must("/channel/delete", topic=topic, channel="drop")
    within(5, lambda: disagreements(c, range(3), {topic: ((0, 1), {"keep"})}), "dropped everywhere")
    stays(lambda: not disagreements(c, range(3), {topic: ((0, 1), {"keep"})}), 6, 0.5)


def test_first_pub_right_after_joining(new_cluster):
    """A node joins and at once gets a message for a topic with channels elsewhere: no channel misses it."""
    c = new_cluster(3)
    for _ in range(3):
        topic = unique()
        for i, ch in ((0, "a"), (1, "b"), (1, "c")):
            c.node(i).create(topic, ch)
        within(5, lambda topic=topic: lookup_wrong(c, topic, [0, 1]), "known")
        n = c.add()
        eventually(
            lambda n=n, topic=topic: len(lookup_view(n.lookup_http, topic)) == 2,
            5,
            0.01,
            "the new node knows the topic",
        )
        n.pub(topic, "first")
        for ch in ("a", "b", "c"):
            eventually(
                lambda n=n, topic=topic, ch=ch: n.channel(topic, ch)["depth"] == 1, 3, what=f"the message in {ch}"
            )


def test_ephemeral_names_end(new_cluster):
    """An ephemeral channel and topic are known everywhere while used, and vanish everywhere."""
    c, topic = new_cluster(3), unique("eph")[:50] + "#ephemeral"
    with Conn(c.node(0)) as v:
        v.sub(topic, "ch#ephemeral").rdy(1)
        within(2, lambda: lookup_wrong(c, topic, [0]), "the topic everywhere")
        within(2, lambda: [a for _, a in addresses(c) if channel_set(a, topic) != {"ch#ephemeral"}], "the channel too")
    within(5, lambda: topic_somewhere(c, topic), "gone everywhere")


def test_two_clusters_do_not_mix(new_cluster):
    """Clusters that share no seed know nothing of each other."""
    one, two = new_cluster(2), new_cluster(2)
    t1, t2 = unique(), unique()
    one.node(0).create(t1)
    two.node(1).create(t2)
    within(3, lambda: disagreements(one, range(2), {t1: ((0,), set())}), "cluster one")
    within(3, lambda: disagreements(two, range(2), {t2: ((1,), set())}), "cluster two")
    stays(lambda: not disagreements(one, range(2), {}) and not disagreements(two, range(2), {}), 4, 0.5)
    assert lookup(one.node(0).lookup_http, t2).status == 404 and lookup(two.node(0).web, t1).status == 404


def test_raw_registration_is_gossiped(new_cluster):
    """A producer registered over TCP on one node is in every node's answers until it disconnects."""
    c, topic = new_cluster(3), unique()
    with LookupV1(c.node(0).lookup_tcp) as v1:
        v1.identify(4150, 4151, broadcast_address="10.1.2.3", version="1.2.0")
        v1.register(topic, "c")
        within(
            2,
            lambda: [
                a
                for a in c.lookup_http_addresses()
                if producer_set(a, topic) != {("10.1.2.3", 4150)}
                or channel_set(a, topic) != {"c"}
                or ("10.1.2.3", 4150) not in nodes_view(a)
            ],
            "known on every node",
        )
        stays(lambda: all(producer_set(a, topic) for a in c.lookup_http_addresses()), 3, 0.5)
    within(
        5,
        lambda: [a for a in c.lookup_http_addresses() if producer_set(a, topic) or ("10.1.2.3", 4150) in nodes_view(a)],
        "gone after the disconnect",
    )


@pytest.mark.reference_binaries("nsqd")
def test_stock_nsqd_registers(new_cluster):
    """A stock nsqd at one node's lookup TCP address: in every node's /lookup; its clients find it."""
    c, topic = new_cluster(3), unique()
    stock = c.stock_nsqd([c.node(1).lookup_tcp])
    stock.create(topic, "ch")
    want = {(LOOPBACK, stock.tcp_port)}
    within(3, lambda: [a for a in c.lookup_http_addresses() if producer_set(a, topic) != want], "in every /lookup")
    within(3, lambda: [a for a in c.lookup_http_addresses() if not want <= set(nodes_view(a))], "in every /nodes")
    with Consumer("pynsq", topic, lookupd=[c.node(2).lookup_http]) as k:
        stock.pub(topic, "from a stock nsqd")
        k.wait_bodies(["from a stock nsqd"])
    stock.kill()
    within(15, lambda: [a for a in c.lookup_http_addresses() if producer_set(a, topic)], "gone after its death")


@pytest.mark.reference_binaries("nsqd")
def test_stock_nsqd_learns_channels(new_cluster):
    """A stock nsqd asks the node it is registered with for a new topic's channels (HTTP, from IDENTIFY's answer)."""
    c, topic = new_cluster(2), unique()
    c.node(0).create(topic, "known")
    eventually(lambda: channel_set(c.node(1).lookup_http, topic) == {"known"}, 3)
    stock = c.stock_nsqd([c.node(1).lookup_tcp])
    eventually(lambda: (LOOPBACK, stock.tcp_port) in node_set(c.node(1).lookup_http), 5)
    stock.pub(topic, "m")
    eventually(lambda: stock.channel(topic, "known")["depth"] == 1, 3)


@pytest.mark.reference_binaries("nsqlookupd")
def test_registers_with_stock_nsqlookupd(new_cluster):
    """A grapevine node with -lookupd-tcp-address also registers with a stock nsqlookupd."""
    c, topic = new_cluster(1), unique()
    stock = c.stock_lookupd()
    n = c.add(extra=[f"-lookupd-tcp-address={stock.tcp}"])
    eventually(lambda: node_set(stock.web) == {key(n)}, 5, what="in the stock /nodes")
    n.create(topic, "c")
    eventually(lambda: producer_set(stock.web, topic) == {key(n)} and channel_set(stock.web, topic) == {"c"}, 3)
    [p] = get_json(stock.web, f"/lookup?topic={topic}")["producers"]
    assert (p["http_port"], p["version"]) == (n.http_port, get_json(n.web, "/info")["version"])
    n.delete_topic(topic)
    eventually(lambda: producer_set(stock.web, topic) == set(), 3)
    n.kill()
    eventually(lambda: node_set(stock.web) == set(), 5)


@pytest.mark.reference_binaries("nsqadmin")
def test_nsqadmin_lists_everything(new_cluster):
    """A stock nsqadmin over all nodes: topics, nodes, channels, each once."""
    c, topic = new_cluster(3), unique()
    for i in (0, 2):
        c.node(i).create(topic, "ch")
        c.node(i).mpub(topic, ["a", "b", "c"])
    within(5, lambda: disagreements(c, range(3), {topic: ((0, 2), {"ch"})}), "before")
    admin = c.stock_admin().web
    assert topic in get_json(admin, "/api/topics")["topics"]
    nodes = get_json(admin, "/api/nodes")["nodes"]
    assert sorted(n["tcp_port"] for n in nodes) == sorted(n.tcp_port for n in c.nodes)
    assert all(len(n["remote_addresses"]) == 3 for n in nodes), "each lookup lists each node once"
    t = get_json(admin, f"/api/topics/{topic}")
    assert t["message_count"] == 6 and len(t["nodes"]) == 2
    assert [x["channel_name"] for x in t["channels"]] == ["ch"] and t["channels"][0]["depth"] == 6
    ch = get_json(admin, f"/api/topics/{topic}/ch")
    assert len(ch["nodes"]) == 2 and ch["depth"] == 6
