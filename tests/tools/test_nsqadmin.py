"""nsqadmin: what its API tells about a cluster."""

import gzip
import signal

import pytest
from harness import consumer, unique
from toolkit import PORTS, Server, freeze


@pytest.fixture
def web(admin, cluster):
    return admin(*cluster.lookup_flags)


def by_name(entries, key):
    return {entry[key]: entry for entry in entries}


def test_ping(web):
    reply = web.ask("GET", "/ping")
    assert (reply.status, reply.body) == (200, b"OK")


def test_topics_are_listed_once_and_sorted(web, cluster):
    names = sorted(unique("list") for _ in range(3))
    for name in names:
        cluster.spread(name)
    topics = web.get("/api/topics")["topics"]
    assert topics == sorted(set(topics)) and set(names) <= set(topics)


def test_a_topic_is_summed_over_its_nodes(web, cluster, topic):
    cluster.spread(topic, "c", bodies="abc")
    got = web.get("/api/topics/" + topic)
    assert {
        key: got[key]
        for key in ("node", "topic_name", "depth", "memory_depth", "backend_depth", "message_count", "paused")
    } == {
        "node": "*",
        "topic_name": topic,
        "depth": 0,
        "memory_depth": 0,
        "backend_depth": 0,
        "message_count": 6,
        "paused": False,
    }
    assert {node["node"]: node["message_count"] for node in got["nodes"]} == {
        node.http_address: 3 for node in cluster.nodes
    }
    [channel] = got["channels"]
    assert (channel["channel_name"], channel["depth"], channel["message_count"]) == ("c", 6, 6)
    assert {"count", "percentiles"} <= set(got["e2e_processing_latency"])


def test_a_channel_shows_counters_nodes_and_clients(web, cluster, topic):
    cluster.spread(topic, "c", bodies="abc")
    node = cluster.nodes[0]
    with consumer(node, topic, "c", rdy=1, client_id="me", hostname="my.host", user_agent="test/1") as conn:
        conn.read_messages(1, finish=False)
        got = web.get(f"/api/topics/{topic}/c")
        assert {
            key: got[key]
            for key in (
                "node",
                "topic_name",
                "channel_name",
                "depth",
                "memory_depth",
                "backend_depth",
                "in_flight_count",
                "deferred_count",
                "requeue_count",
                "timeout_count",
                "message_count",
                "client_count",
                "paused",
            )
        } == {
            "node": "*",
            "topic_name": topic,
            "channel_name": "c",
            "depth": 5,
            "memory_depth": 5,
            "backend_depth": 0,
            "in_flight_count": 1,
            "deferred_count": 0,
            "requeue_count": 0,
            "timeout_count": 0,
            "message_count": 6,
            "client_count": 1,
            "paused": False,
        }
        assert {n["node"]: (n["depth"], n["client_count"]) for n in got["nodes"]} == {
            cluster.nodes[0].http_address: (2, 1),
            cluster.nodes[1].http_address: (3, 0),
        }
        [client] = got["clients"]
        assert {
            key: client[key]
            for key in (
                "node",
                "remote_address",
                "version",
                "client_id",
                "hostname",
                "user_agent",
                "in_flight_count",
                "ready_count",
                "finish_count",
                "requeue_count",
                "message_count",
                "sample_rate",
                "deflate",
                "snappy",
                "tls",
                "authed",
            )
        } == {
            "node": node.http_address,
            "remote_address": conn.local_address(),
            "version": "V2",
            "client_id": "me",
            "hostname": "my.host",
            "user_agent": "test/1",
            "in_flight_count": 1,
            "ready_count": 1,
            "finish_count": 0,
            "requeue_count": 0,
            "message_count": 1,
            "sample_rate": 0,
            "deflate": False,
            "snappy": False,
            "tls": False,
            "authed": False,
        }
        assert 0 <= client["connected"] < 60e9, "nanoseconds"


def test_nodes_with_their_topics(web, cluster, topic):
    cluster.spread(topic, nodes=cluster.nodes[:1])
    got = by_name(web.get("/api/nodes")["nodes"], "http_port")
    assert set(got) == {node.http_port for node in cluster.nodes}
    for node in cluster.nodes:
        entry = got[node.http_port]
        assert (entry["broadcast_address"], entry["tcp_port"], entry["out_of_date"]) == (
            "127.0.0.1",
            node.tcp_port,
            False,
        )
        assert entry["hostname"] and entry["version"] and len(entry["remote_addresses"]) == len(cluster.lookups)
        assert ({"topic": topic, "tombstoned": False} in (entry["topics"] or [])) == (node is cluster.nodes[0])


def test_one_node_with_the_stats_of_its_topics(web, cluster, topic):
    node = cluster.nodes[0]
    cluster.spread(topic, "c", bodies="ab")
    with consumer(node, topic, "c", rdy=0):
        got = web.get("/api/nodes/" + node.http_address)
    stats = by_name(got["topics"], "topic_name")[topic]
    assert got["node"] == node.http_address and stats["message_count"] == 2
    assert got["total_messages"] == sum(entry["message_count"] for entry in got["topics"])
    assert got["total_clients"] >= 1 and len(stats["channels"][0]["clients"]) == 1


def test_an_unknown_node_is_not_found(web):
    reply = web.ask("GET", "/api/nodes/" + PORTS.closed_address())
    assert (reply.status, reply.json()) == (404, {"message": "NODE_NOT_FOUND"})


@pytest.mark.upstream_bug("an unknown topic is reported as an upstream error instead of 404")
def test_an_unknown_topic_is_an_error(web):
    reply = web.ask("GET", "/api/topics/" + unique("none"))
    assert reply.status in (502, 404) and reply.json()["message"]


@pytest.mark.upstream_bug("an unknown channel is answered with nothing but an empty message")
def test_an_unknown_channel_has_no_stats(web, cluster, topic):
    cluster.spread(topic)
    reply = web.ask("GET", f"/api/topics/{topic}/none")
    assert reply.status in (200, 404) and "depth" not in reply.json()


def test_counter_counts_per_topic_channel_and_node(web, cluster, topic):
    cluster.spread(topic, "c", bodies="abcd")
    stats = web.get("/api/counter")["stats"]
    for node in cluster.nodes:
        assert stats[f"{topic}:c:{node.http_address}"] == {
            "node": node.http_address,
            "topic_name": topic,
            "channel_name": "c",
            "message_count": 4,
        }


def test_inactive_topics_are_those_without_a_node(web, cluster, topic):
    name = unique("old")
    cluster.spread(topic)
    web.must("POST", "/api/topics", {"topic": name, "channel": "ch"})
    inactive = web.get("/api/topics?inactive=true")["topics"]
    assert inactive[name] == ["ch"] and topic not in inactive


@pytest.mark.parametrize(
    "method, path, status, message",
    [
        ("GET", "/api/none", 404, "NOT_FOUND"),
        ("PUT", "/api/topics", 405, "METHOD_NOT_ALLOWED"),
        ("GET", "/api/graphite", 400, "INVALID_ARG_METRIC"),
        ("GET", "/api/graphite?metric=rate", 400, "INVALID_ARG_TARGET"),
        ("GET", "/config/none", 400, "INVALID_OPTION"),
        ("PUT", "/config/base_path", 400, "INVALID_OPTION"),
    ],
)
def test_errors_have_a_code(web, method, path, status, message):
    reply = web.ask(method, path, b"x")
    assert (reply.status, reply.json()) == (status, {"message": message})


def test_answers_are_json_and_compressed_on_request(web):
    plain = web.ask("GET", "/api/topics")
    assert plain.headers["content-type"] == "application/json; charset=utf-8"
    packed = web.ask("GET", "/api/topics", headers={"Accept-Encoding": "gzip"})
    assert packed.headers["content-encoding"] == "gzip" and gzip.decompress(packed.body) == plain.body


@pytest.mark.parametrize("path", ["/", "/topics/a", "/topics/a/b", "/nodes", "/counter", "/lookup"])
def test_pages_are_html(web, path):
    reply = web.ask("GET", path)
    assert reply.status == 200 and reply.headers["content-type"].startswith("text/html") and b"<html" in reply.body


def test_nodes_can_be_named_instead_of_lookups(admin, cluster, topic):
    cluster.spread(topic, "c", bodies="ab")
    web = admin(*["-nsqd-http-address=" + node.http_address for node in cluster.nodes])
    assert topic in web.get("/api/topics")["topics"]
    assert web.get("/api/topics/" + topic)["message_count"] == 4
    assert {node["http_port"] for node in web.get("/api/nodes")["nodes"]} == {node.http_port for node in cluster.nodes}
    assert web.get("/api/topics?inactive=true")["topics"] == {}


@pytest.mark.parametrize("given", ["/adm", "adm/"])
def test_base_path_comes_before_everything(admin, cluster, given):
    web = admin("-base-path=" + given, *cluster.lookup_flags)
    assert web.ask("GET", "/adm/ping").body == b"OK" and web.get("/adm/api/nodes")["nodes"]
    assert b"/adm/static/" in web.ask("GET", "/adm").body
    assert web.ask("GET", "/api/nodes").status == 404


# --- parts of the cluster that are down


def test_a_lookup_that_is_down_is_a_warning(admin, cluster, topic):
    cluster.spread(topic)
    down = PORTS.closed_address()
    web = admin("-lookupd-http-address=" + down, *cluster.lookup_flags)
    for path in ("/api/topics", "/api/nodes", "/api/topics/" + topic):
        got = web.ask("GET", path)
        assert got.status == 200 and got.json()["message"].startswith("WARNING: ") and down in got.json()["message"]
    assert topic in web.ask("GET", "/api/topics").json()["topics"]


def test_a_node_that_is_down_is_a_warning_beside_the_rest(admin, node, topic):
    node.create(topic, "c")
    node.publish(topic, "x")
    down = PORTS.closed_address()
    web = admin("-nsqd-http-address=" + node.http_address, "-nsqd-http-address=" + down)
    got = web.ask("GET", "/api/topics/" + topic).json()
    assert got["message_count"] == 1 and got["message"].startswith("WARNING: ") and down in got["message"]


def test_nothing_reachable_is_a_bad_gateway(admin):
    web = admin("-lookupd-http-address=" + PORTS.closed_address())
    for path in ("/api/topics", "/api/nodes", "/api/counter"):
        reply = web.ask("GET", path)
        assert reply.status == 502 and reply.json()["message"].startswith("UPSTREAM_ERROR: ")
    assert web.ask("GET", "/ping").status == 200


def test_a_node_that_hangs_is_left_out_after_the_timeout(admin, make_cluster, topic):
    cluster = make_cluster(2)
    cluster.spread(topic, "c", bodies="ab")
    web = admin("-http-client-request-timeout=300ms", *cluster.lookup_flags)
    freeze(cluster.nodes[1].proc)
    got = web.ask("GET", "/api/topics/" + topic).json()
    assert got["message_count"] == 2 and got["message"].startswith("WARNING: ")


def test_ends_with_success_on_signal(web):
    assert web.stop(signal.SIGTERM, timeout=5) == 0


# --- TLS towards the nodes


def test_reads_nodes_that_insist_on_tls(admin, closing, certs, topic):
    node = closing(Server(*certs.server_flags("-tls-required=true")))
    where = "-nsqd-http-address=" + node.http_address
    trusting = admin(where, "-http-client-tls-root-ca-file=" + certs.ca[0])
    assert trusting.get("/api/topics")["topics"] in ([], None)
    careless = admin(where, "-http-client-tls-insecure-skip-verify")
    assert careless.ask("GET", "/api/topics").status == 200
    assert admin(where).ask("GET", "/api/topics").status == 502, "unknown authority"


# --- graphite


def test_graphite_rate_is_per_second_of_the_last_full_interval(admin, sink, cluster):
    store = sink((200, [{"target": "x", "datapoints": [[120.0, 1]]}]))
    web = admin("-graphite-url=" + store.url, "-statsd-interval=30s", *cluster.lookup_flags)
    reply = web.ask("GET", "/api/graphite?metric=rate&target=sum(a.b)")
    assert (reply.status, reply.json()) == (200, {"rate": "4.00"})
    [asked] = store.requests
    assert asked.path == "/render" and asked.query == {
        "format": ["json"],
        "from": ["-60sec"],
        "until": ["-30sec"],
        "target": ["sum(a.b)"],
    }
