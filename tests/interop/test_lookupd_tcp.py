"""nsqlookupd's TCP protocol, raw, against the lookup TCP address."""

import json
import struct

import pytest
from cluster import TOPOLOGY, channel_set, eventually, get, get_json, lookup, node_list, post, producer_set, topic_set
from harness import LOOPBACK, unique
from rawnsq import LookupV1

ADDR = "nsqd-7.example.internal"


@pytest.fixture
def tcp(cluster3, a):
    # All tests register as ADDR, and the node notices a closed connection a moment later.
    eventually(lambda: ours(a) == [], 10, what="the previous test's producer is gone")
    return cluster3.lookup_tcp_addresses()[0]


@pytest.fixture
def a(cluster3):
    return cluster3.lookup_http_addresses()[0]


@pytest.fixture
def v1(tcp):
    with LookupV1(tcp) as c:
        yield c


@pytest.fixture
def ident(tcp):
    with LookupV1(tcp) as c:
        c.identify(4150, 4151, broadcast_address=ADDR)
        yield c


def ours(a):
    return [p for p in node_list(a) if p["broadcast_address"] == ADDR]


def fatal(c, answer, text):
    assert answer == text, answer
    c.expect_closed()
    assert not c.buf, "nothing may follow the error"


def test_identify(v1, tcp, a):
    d = json.loads(v1.identify(4150, 4151))
    assert set(d) == {"broadcast_address", "hostname", "http_port", "tcp_port", "version"}
    assert (d["broadcast_address"], d["tcp_port"], d["http_port"]) == (
        LOOPBACK,
        int(tcp.split(":")[1]),
        int(a.split(":")[1]),
    )
    assert d["version"] == get_json(a, "/info")["version"]


def test_ping(v1):
    assert v1.command("PING") == b"OK", "allowed before IDENTIFY"
    v1.identify(4150, 4151, broadcast_address=ADDR)
    for _ in range(3):
        assert v1.command("PING") == b"OK"


def test_register(ident, a):
    topic = unique()
    ident.register(topic)
    d = get_json(a, f"/lookup?topic={topic}")
    assert d["channels"] == []
    [p] = d["producers"]
    assert (p["broadcast_address"], p["tcp_port"], p["http_port"]) == (ADDR, 4150, 4151)
    assert (p["hostname"], p["version"]) == ("raw-host", "1.3.0")
    assert p["remote_address"] == f"{LOOPBACK}:{ident.sock.getsockname()[1]}"
    ident.register(topic, "c1")
    ident.register(topic, "c2")
    ident.register(topic, "c1")
    assert channel_set(a, topic) == {"c1", "c2"}
    assert len(get_json(a, f"/lookup?topic={topic}")["producers"]) == 1
    [n] = ours(a)
    assert n["topics"] == [topic] and n["tombstones"] == [False]


def test_register_channel_registers_topic(ident, a):
    topic = unique()
    ident.register(topic, "c")
    assert topic in topic_set(a)
    assert producer_set(a, topic) == {(ADDR, 4150)}


def test_identify_fields_are_passed_on(tcp, a):
    topic = unique()
    with LookupV1(tcp) as c:
        c.identify(
            1,
            65535,
            broadcast_address="::1",
            version="0.3.8-alpha",
            topology_zone="z1",
            topology_region="r1",
            hostname="h-9",
            remote_address="1.2.3.4:5",
            unknown_key=[1],
        )
        c.register(topic)
        [p] = get_json(a, f"/lookup?topic={topic}")["producers"]
        assert (p["broadcast_address"], p["tcp_port"], p["http_port"], p["version"], p["hostname"]) == (
            "::1",
            1,
            65535,
            "0.3.8-alpha",
            "h-9",
        )
        if TOPOLOGY:
            assert (p["topology_zone"], p["topology_region"]) == ("z1", "r1")
        assert p["remote_address"].startswith(LOOPBACK), "what the peer sends is overwritten"


def test_unregister_channel(ident, a):
    topic = unique()
    ident.register(topic, "c")
    ident.register(topic, "e#ephemeral")
    ident.unregister(topic, "c")
    ident.unregister(topic, "e#ephemeral")
    assert channel_set(a, topic) == {"c"}, "the name stays, an ephemeral one goes"
    assert producer_set(a, topic) == {(ADDR, 4150)}


def test_unregister_topic(ident, a):
    topic = unique()
    ident.register(topic, "c")
    ident.unregister(topic)
    assert get_json(a, f"/lookup?topic={topic}")["producers"] == []
    assert topic in topic_set(a) and channel_set(a, topic) == {"c"}
    [n] = ours(a)
    assert topic not in n["topics"]
    ident.unregister(unique())
    ident.unregister(unique(), "c")


def test_unregister_ephemeral_topic(ident, a):
    topic = unique()[:50] + "#ephemeral"
    ident.register(topic)
    assert topic in topic_set(a)
    ident.unregister(topic)
    assert topic not in topic_set(a)


def test_disconnect_removes_registrations(tcp, a):
    topic = unique()
    with LookupV1(tcp) as stays:
        stays.identify(4150, 4151, broadcast_address="10.0.0.1")
        stays.register(topic, "c")
        with LookupV1(tcp) as goes:
            goes.identify(4150, 4151, broadcast_address=ADDR)
            goes.register(topic, "d")
            assert producer_set(a, topic) == {(ADDR, 4150), ("10.0.0.1", 4150)}
            assert len(ours(a)) == 1
        eventually(lambda: producer_set(a, topic) == {("10.0.0.1", 4150)}, 3)
        assert ours(a) == []
        assert channel_set(a, topic) == {"c", "d"}, "names stay"
    eventually(lambda: producer_set(a, topic) == set(), 3)
    assert lookup(a, topic).status == 200 and topic in topic_set(a)


def test_tombstone_and_register(ident, a):
    topic = unique()
    ident.register(topic)
    assert post(a, f"/topic/tombstone?topic={topic}&node={ADDR}:4151").status == 200
    assert producer_set(a, topic) == set()
    ident.register(topic)
    assert producer_set(a, topic) == set(), "REGISTER alone does not clear a tombstone"
    ident.unregister(topic)
    ident.register(topic)
    assert producer_set(a, topic) == {(ADDR, 4150)}, "UNREGISTER and REGISTER do"


def test_pipelined_and_crlf(tcp, a):
    topics = [unique() for _ in range(150)]
    with LookupV1(tcp) as c:
        c.identify(4150, 4151, broadcast_address=ADDR)
        c.send(b"".join(f"REGISTER {t} c\r\n".encode() for t in topics) + b"PING\r\n")
        assert [c.read_sized() for _ in range(151)] == [b"OK"] * 151
        assert set(topics) <= topic_set(a)
        [n] = ours(a)
        assert set(n["topics"]) == set(topics) and len(n["tombstones"]) == 150
    eventually(lambda: ours(a) == [], 3)


def test_slow_bytes(tcp):
    """A command that arrives byte by byte."""
    with LookupV1(tcp, magic=b"") as c:
        for b in b"  V1PING\nPI":
            c.send(bytes([b]))
        assert c.read_sized() == b"OK"
        c.send(b"NG\n")
        assert c.read_sized() == b"OK"


def test_bad_magic(tcp):
    for magic in (b"  V2", b"GET "):
        with LookupV1(tcp, magic=magic) as c:
            fatal(c, c.read_sized(), b"E_BAD_PROTOCOL")


def test_invalid_command(v1):
    fatal(v1, v1.command("FOO bar"), b"E_INVALID invalid command FOO")


@pytest.mark.parametrize("command", ["REGISTER t", "REGISTER t c", "UNREGISTER t"])
def test_must_identify_first(v1, command):
    fatal(v1, v1.command(command), b"E_INVALID client must IDENTIFY")


def test_identify_again(ident):
    fatal(ident, ident.identify(4150, 4151), b"E_INVALID cannot IDENTIFY again")


@pytest.mark.parametrize("missing", ["broadcast_address", "tcp_port", "http_port", "version"])
def test_identify_missing_fields(v1, missing):
    body = {"broadcast_address": ADDR, "tcp_port": 1, "http_port": 2, "version": "1"}
    del body[missing]
    fatal(v1, v1.identify_raw(json.dumps(body).encode()), b"E_BAD_BODY IDENTIFY missing fields")


@pytest.mark.parametrize("body", [b"not json", b'{"tcp_port":"4150"}', b"[]"])
def test_identify_bad_json(v1, body):
    fatal(v1, v1.identify_raw(body), b"E_BAD_BODY IDENTIFY failed to decode JSON body")


@pytest.mark.parametrize(
    "command, text",
    [
        ("REGISTER", b"E_INVALID REGISTER insufficient number of params"),
        ("UNREGISTER", b"E_INVALID UNREGISTER insufficient number of params"),
        ("REGISTER bad$", b"E_BAD_TOPIC REGISTER topic name 'bad$' is not valid"),
        ("UNREGISTER bad$", b"E_BAD_TOPIC UNREGISTER topic name 'bad$' is not valid"),
        ("REGISTER good bad$", b"E_BAD_CHANNEL REGISTER channel name 'bad$' is not valid"),
        ("UNREGISTER good bad$", b"E_BAD_CHANNEL UNREGISTER channel name 'bad$' is not valid"),
        ("REGISTER " + "x" * 65, b"E_BAD_TOPIC REGISTER topic name '" + b"x" * 65 + b"' is not valid"),
    ],
)
def test_errors(ident, command, text):
    fatal(ident, ident.command(command), text)


@pytest.mark.grapevine_only
@pytest.mark.parametrize("length", [-1, -2147483648, 2147483647])
def test_identify_absurd_length(new_cluster, length):
    """Upstream nsqlookupd crashes on a negative length; a server must survive it."""
    c = new_cluster(1)
    with LookupV1(c.lookup_tcp_addresses()[0]) as v1:
        v1.send(b"IDENTIFY\n" + struct.pack(">i", length) + b"{}")
        v1.sock.settimeout(2)
        try:
            v1.sock.recv(100)
        except OSError:
            pass
    for address in c.lookup_http_addresses():
        assert get(address, "/ping").body == b"OK"
