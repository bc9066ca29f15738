"""The nsqlookupd HTTP API, raw. Every topic is this test's own."""

import json
import re
import socket

import pytest
from cluster import TOPOLOGY, channel_set, eventually, get, get_json, lookup, node_list, post, producer_set, topic_set
from harness import LOOPBACK, Conn, http_call, unique
from rawnsq import LookupV1

V1 = "nsq; version=1.0"
JSON = "application/json; charset=utf-8"
GETS = ["/ping", "/info", "/lookup", "/topics", "/channels", "/nodes", "/debug"]
POSTS = ["/topic/create", "/topic/delete", "/topic/tombstone", "/channel/create", "/channel/delete"]


@pytest.fixture
def a(cluster3):
    return cluster3.lookup_http_addresses()[0]


@pytest.fixture
def raw(cluster3):
    """A producer that registered itself over TCP, on ports nothing listens on."""
    with LookupV1(cluster3.lookup_tcp_addresses()[0]) as r:
        r.identify(27999, 27998, broadcast_address="10.11.12.13", version="1.2.1")
        yield r


def error(r, status, message):
    assert r.status == status, r
    assert r.json() == {"message": message}
    assert r.headers["x-nsq-content-type"] == V1
    assert r.headers["content-type"] == JSON


def empty_ok(r):
    assert (r.status, r.body) == (200, b""), r
    assert r.headers["x-nsq-content-type"] == V1
    assert r.headers["content-length"] == "0" and "content-type" not in r.headers


def data(r):
    assert r.status == 200, r
    assert r.headers["x-nsq-content-type"] == V1
    assert r.headers["content-type"] == JSON
    assert not r.body.endswith(b"\n")
    return r.json()


def test_ping(a):
    r = get(a, "/ping")
    assert (r.status, r.body) == (200, b"OK")
    assert r.headers["content-type"] == "text/plain; charset=utf-8"
    assert "x-nsq-content-type" not in r.headers


def test_info(a):
    assert re.match(r"^\d+\.\d+\.\d+", data(get(a, "/info"))["version"])


def test_lookup_known(a, cluster3):
    topic, node = unique(), cluster3.node(1)
    node.create(topic, "c1")
    node.must("/channel/create", topic=topic, channel="c2")
    cluster3.wait_topic(topic, [1])
    eventually(lambda: channel_set(a, topic) == {"c1", "c2"}, 3)
    d = data(lookup(a, topic))
    assert set(d) == {"channels", "producers"} and sorted(d["channels"]) == ["c1", "c2"]
    [p] = d["producers"]
    assert set(p) >= {
        "remote_address",
        "hostname",
        "broadcast_address",
        "tcp_port",
        "http_port",
        "version",
        *TOPOLOGY,
    }
    assert (p["broadcast_address"], p["tcp_port"], p["http_port"]) == (LOOPBACK, node.tcp_port, node.http_port)
    assert isinstance(p["tcp_port"], int) and isinstance(p["remote_address"], str)
    assert p["hostname"] == get_json(node.web, "/info")["hostname"]
    assert p["version"] == get_json(node.web, "/info")["version"]
    assert all(p[field] == "" for field in TOPOLOGY)


def test_lookup_several_producers(a, cluster3):
    topic = unique()
    for n in cluster3.nodes:
        n.create(topic)
    cluster3.wait_topic(topic, [0, 1, 2])
    d = data(lookup(a, topic))
    assert len(d["producers"]) == 3 and d["channels"] == []


def test_lookup_unknown(a):
    for t in (unique("never"), "", "bad%20name", "x%24"):
        error(get(a, f"/lookup?topic={t}"), 404, "TOPIC_NOT_FOUND")


def test_lookup_missing_param(a):
    for q in ("", "?", "?Topic=x", "?channel=x"):
        error(get(a, "/lookup" + q), 400, "MISSING_ARG_TOPIC")


def test_client_headers_are_ignored(a):
    """What go-nsq sends with a secret."""
    topic = unique()
    empty_ok(post(a, f"/topic/create?topic={topic}"))
    d = data(
        get(
            a,
            f"/lookup?topic={topic}",
            headers={
                "Accept": "application/vnd.nsq; version=1.0",
                "Authorization": "Bearer nothing",
                "Accept-Encoding": "gzip",
            },
        )
    )
    assert d == {"channels": [], "producers": []}


def test_topics(a, cluster3):
    names = {unique() for _ in range(5)}
    for i, t in enumerate(names):
        cluster3.node(i % 3).create(t)
    eventually(lambda: names <= topic_set(a), 5)
    d = data(get(a, "/topics"))
    assert set(d) == {"topics"} and len(d["topics"]) == len(set(d["topics"])), "no duplicates"


def test_channels(a, cluster3):
    topic = unique()
    cluster3.node(0).create(topic, "from0")
    cluster3.node(2).create(topic, "from2")
    cluster3.node(2).create(topic, "from0")
    eventually(lambda: channel_set(a, topic) == {"from0", "from2"}, 5)
    assert sorted(data(get(a, f"/channels?topic={topic}"))["channels"]) == ["from0", "from2"]
    assert data(get(a, f"/channels?topic={unique()}")) == {"channels": []}
    error(get(a, "/channels"), 400, "MISSING_ARG_TOPIC")


def test_nodes(a, cluster3):
    topics = [unique(), unique()]
    for t in topics:
        cluster3.node(0).create(t)
        cluster3.wait_topic(t, [0])

    def check():
        d = data(get(a, "/nodes"))
        assert set(d) == {"producers"}
        ours = [p for p in d["producers"] if p["broadcast_address"] == LOOPBACK]
        by_port = {p["tcp_port"]: p for p in ours}
        assert len(ours) == 3 and set(by_port) == {n.tcp_port for n in cluster3.nodes}
        for n in cluster3.nodes:
            p = by_port[n.tcp_port]
            assert set(p) >= {
                "remote_address",
                "hostname",
                "broadcast_address",
                "tcp_port",
                "http_port",
                "version",
                *TOPOLOGY,
                "tombstones",
                "topics",
            }
            assert p["http_port"] == n.http_port
            assert len(p["tombstones"]) == len(p["topics"]) and all(t is False for t in p["tombstones"])
        assert set(topics) <= set(by_port[cluster3.node(0).tcp_port]["topics"])
        assert not set(topics) & set(by_port[cluster3.node(1).tcp_port]["topics"])
        return True

    eventually(check, 5)


@pytest.mark.grapevine_only
def test_nodes_topology(new_cluster):
    c = new_cluster(1, nsqd_args=["-topology-region=eu", "-topology-zone=eu-3"])
    [p] = node_list(c.lookup_http_addresses()[0])
    assert (p["topology_region"], p["topology_zone"]) == ("eu", "eu-3")


def test_topic_create(a):
    topic = unique()
    empty_ok(post(a, f"/topic/create?topic={topic}"))
    assert topic in topic_set(a)
    assert data(lookup(a, topic)) == {"channels": [], "producers": []}
    empty_ok(post(a, f"/topic/create?topic={topic}"))
    assert get_json(a, "/topics")["topics"].count(topic) == 1
    error(post(a, "/topic/create"), 400, "MISSING_ARG_TOPIC")


@pytest.mark.parametrize(
    "name, ok",
    [
        ("a.b-c_D9", True),
        ("x" * 64, True),
        ("x" * 54 + "#ephemeral", True),
        ("x" * 65, False),
        ("x" * 55 + "#ephemeral", False),
        ("#ephemeral", False),
        ("a b", False),
        ("a$", False),
        ("a#Ephemeral", False),
        ("a#ephemeralx", False),
        ("ä", False),
        ("a/b", False),
        ("a*", False),
    ],
)
def test_names(a, name, ok):
    from urllib.parse import quote

    q = quote(name, safe="")
    r = post(a, f"/topic/create?topic={q}")
    c = post(a, f"/channel/create?topic=names_ok&channel={q}")
    if ok:
        empty_ok(r)
        empty_ok(c)
        assert name in topic_set(a) and name in channel_set(a, "names_ok")
        empty_ok(post(a, f"/topic/delete?topic={q}"))
        assert name not in topic_set(a)
    else:
        error(r, 400, "INVALID_ARG_TOPIC")
        error(c, 400, "INVALID_ARG_CHANNEL")


def test_topic_delete(a, raw):
    """A name without producers, a topic with a live producer, an unknown one."""
    topic, other = unique(), unique()
    empty_ok(post(a, f"/channel/create?topic={topic}&channel=c"))
    empty_ok(post(a, f"/topic/delete?topic={topic}"))
    error(lookup(a, topic), 404, "TOPIC_NOT_FOUND")
    assert topic not in topic_set(a) and channel_set(a, topic) == set()
    raw.register(other, "c")
    assert producer_set(a, other) == {("10.11.12.13", 27999)}
    empty_ok(post(a, f"/topic/delete?topic={other}"))
    error(lookup(a, other), 404, "TOPIC_NOT_FOUND")
    empty_ok(post(a, f"/topic/delete?topic={unique()}"))
    error(post(a, "/topic/delete"), 400, "MISSING_ARG_TOPIC")


def test_topic_tombstone(a, raw):
    one, two = unique(), unique()
    raw.register(one, "c")
    raw.register(two)
    node = "10.11.12.13:27998"
    empty_ok(post(a, f"/topic/tombstone?topic={one}&node={node}"))
    d = data(lookup(a, one))
    assert d == {"channels": ["c"], "producers": []}, "hidden for this topic"
    assert producer_set(a, two) == {("10.11.12.13", 27999)}, "not hidden for the other"
    [p] = [p for p in node_list(a) if p["broadcast_address"] == "10.11.12.13"]
    assert dict(zip(p["topics"], p["tombstones"], strict=True)) == {one: True, two: False}
    empty_ok(post(a, f"/topic/tombstone?topic={two}&node=10.9.9.9:1"))
    assert producer_set(a, two), "another node's tombstone"
    error(post(a, "/topic/tombstone"), 400, "MISSING_ARG_TOPIC")
    error(post(a, f"/topic/tombstone?topic={one}"), 400, "MISSING_ARG_NODE")


def test_channel_create_delete(a):
    topic = unique()
    empty_ok(post(a, f"/channel/create?topic={topic}&channel=c1"))
    empty_ok(post(a, f"/channel/create?topic={topic}&channel=c2"))
    assert topic in topic_set(a) and channel_set(a, topic) == {"c1", "c2"}
    empty_ok(post(a, f"/channel/delete?topic={topic}&channel=c1"))
    assert channel_set(a, topic) == {"c2"} and topic in topic_set(a)
    error(post(a, f"/channel/delete?topic={topic}&channel=c1"), 404, "CHANNEL_NOT_FOUND")
    error(post(a, f"/channel/delete?topic={unique()}&channel=c1"), 404, "CHANNEL_NOT_FOUND")


@pytest.mark.parametrize("path", ["/channel/create", "/channel/delete"])
def test_channel_errors(a, path):
    error(post(a, path), 400, "MISSING_ARG_TOPIC")
    error(post(a, f"{path}?channel=c"), 400, "MISSING_ARG_TOPIC")
    error(post(a, f"{path}?topic=a$&channel="), 400, "INVALID_ARG_TOPIC")
    error(post(a, f"{path}?topic=a$"), 400, "INVALID_ARG_TOPIC")
    error(post(a, f"{path}?topic=a"), 400, "MISSING_ARG_CHANNEL")
    error(post(a, f"{path}?topic=a&channel=c$"), 400, "INVALID_ARG_CHANNEL")


@pytest.mark.parametrize("path", GETS + POSTS)
def test_methods(a, path):
    right, wrong = ("GET", "POST") if path in GETS else ("POST", "GET")
    for m in (wrong, "PUT", "DELETE", "HEAD"):
        r = http_call(m, a, path)
        assert r.status == 405, (m, r)
        assert r.headers["allow"] == ("GET, OPTIONS" if right == "GET" else "OPTIONS, POST")
        if m != "HEAD":
            error(r, 405, "METHOD_NOT_ALLOWED")
    r = http_call("OPTIONS", a, path)
    assert (r.status, r.body) == (200, b"") and right in r.headers["allow"]


def test_unknown_paths(a):
    for p in ("/nothing", "/", "/lookupx", "/create_topic", "/delete_topic", "/tombstone_topic_producer"):
        error(get(a, p), 404, "NOT_FOUND")
    for p in ("/topic/empty?topic=x", "/topic/pause?topic=x", "/channel/pause?topic=x&channel=y"):
        error(post(a, p), 404, "NOT_FOUND")


def test_parameters_only_from_the_query(a):
    form = {"Content-Type": "application/x-www-form-urlencoded"}
    error(post(a, "/topic/create", b"topic=abc", headers=form), 400, "MISSING_ARG_TOPIC")
    one, two = unique(), unique()
    empty_ok(post(a, f"/topic/create?topic={one}&topic={two}", b"ignored body"))
    assert one in topic_set(a) and two not in topic_set(a)
    error(get(a, "/lookup?topic=%zz"), 400, "INVALID_REQUEST")


def test_ephemeral_channel_goes(a, cluster3):
    """The last consumer of an ephemeral channel leaves: the channel is no longer announced."""
    topic = unique()
    cluster3.node(0).create(topic, "stays")
    with Conn(cluster3.node(0)) as c:
        c.sub(topic, "goes#ephemeral").rdy(1)
        eventually(lambda: channel_set(a, topic) == {"stays", "goes#ephemeral"}, 5)
    eventually(lambda: channel_set(a, topic) == {"stays"}, 5)


def test_topic_deleted_on_its_node(a, cluster3):
    topic = unique()
    for i in (0, 1):
        cluster3.node(i).create(topic, "c")
    cluster3.wait_topic(topic, [0, 1])
    cluster3.node(0).delete_topic(topic)
    cluster3.wait_topic(topic, [1])
    cluster3.node(1).delete_topic(topic)
    cluster3.wait_topic(topic, [])


def test_debug(a, raw):
    topic = unique()
    raw.register(topic, "c")
    d = data(get(a, "/debug"))
    for key in (f"topic:{topic}:", f"channel:{topic}:c"):
        [p] = d[key]
        assert (p["broadcast_address"], p["tcp_port"], p["http_port"]) == ("10.11.12.13", 27999, 27998)
        assert p["version"] == "1.2.1" and p["tombstoned"] is False and p["last_update"] > 10**18


def _read_response(f):
    status = f.readline()
    headers = {}
    while True:
        line = f.readline().strip().decode()
        if not line:
            break
        k, v = line.split(":", 1)
        headers[k.lower()] = v.strip()
    return status, headers, f.read(int(headers.get("content-length", "0")))


def test_keep_alive_and_pipelining(a):
    host, port = a.split(":")
    with socket.create_connection((host, int(port)), timeout=5) as s:
        f = s.makefile("rb")
        s.sendall(
            b"GET /ping HTTP/1.1\r\nHost: x\r\n\r\n"
            b"GET /topics HTTP/1.1\r\nHost: x\r\n\r\n"
            b"POST /topic/create HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n"
            b"GET /lookup HTTP/1.1\r\nHost: x\r\n\r\n"
        )
        assert _read_response(f)[2] == b"OK"
        assert "topics" in json.loads(_read_response(f)[2])
        assert _read_response(f)[2] == b'{"message":"MISSING_ARG_TOPIC"}'
        assert b" 400 " in _read_response(f)[0]


def test_not_http(a):
    """A V2 client on the HTTP port gets something that begins with HTTP."""
    host, port = a.split(":")
    with socket.create_connection((host, int(port)), timeout=5) as s:
        s.sendall(b"  V2IDENTIFY\n\x00\x00\x00\x02{}\r\n\r\n")
        assert s.recv(1000).startswith(b"HTTP/1.1 400")
