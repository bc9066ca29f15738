"""nsqadmin: what it changes, who may, and who is told."""

import base64
import json
import time
from http.client import HTTPException

import pytest
from harness import unique, wait_until
from toolkit import PORTS, request


@pytest.fixture
def web(admin, cluster):
    return admin(*cluster.lookup_flags)


def known(cluster, path, key):
    """What every lookup answers to a path."""
    return [set(request("GET", address, path).json()[key]) for address in cluster.lookups]


def test_create_a_topic_and_a_channel(web, cluster):
    name = unique("new")
    web.must("POST", "/api/topics", {"topic": name})
    wait_until(lambda: all(name in topics for topics in known(cluster, "/topics", "topics")), 5)
    web.must("POST", "/api/topics", {"topic": name, "channel": "ch"})
    wait_until(lambda: all("ch" in found for found in known(cluster, "/channels?topic=" + name, "channels")), 5)


def test_a_created_channel_exists_on_the_nodes_of_the_topic(web, cluster, topic):
    cluster.spread(topic)
    web.must("POST", "/api/topics", {"topic": topic, "channel": "ch"})
    assert all(node.channel(topic, "ch") for node in cluster.nodes)


@pytest.mark.parametrize("of", ["topic", "channel"])
def test_pause_and_unpause_reach_every_node(web, cluster, topic, of):
    cluster.spread(topic, "c")
    path = f"/api/topics/{topic}/c" if of == "channel" else f"/api/topics/{topic}"
    for action, paused in (("pause", True), ("unpause", False)):
        web.must("POST", path, {"action": action})
        assert web.get(path)["paused"] is paused
        for node in cluster.nodes:
            assert (node.channel(topic, "c") if of == "channel" else node.topic(topic))["paused"] is paused


def test_empty_a_channel(web, cluster, topic):
    cluster.spread(topic, "c", bodies="abc")
    web.must("POST", f"/api/topics/{topic}/c", {"action": "empty"})
    assert [node.channel(topic, "c")["depth"] for node in cluster.nodes] == [0, 0]


def test_empty_a_topic(web, cluster, topic):
    cluster.spread(topic, bodies="abc")
    web.must("POST", "/api/topics/" + topic, {"action": "empty"})
    assert [node.topic(topic)["depth"] for node in cluster.nodes] == [0, 0]


def test_delete_a_channel(web, cluster, topic):
    cluster.spread(topic, "c")
    cluster.spread(topic, "stays")
    web.must("DELETE", f"/api/topics/{topic}/c")
    for node in cluster.nodes:
        assert [channel["channel_name"] for channel in node.topic(topic)["channels"]] == ["stays"]
    wait_until(lambda: all("c" not in found for found in known(cluster, "/channels?topic=" + topic, "channels")), 5)


def test_delete_a_topic(web, cluster, topic):
    cluster.spread(topic, "c", bodies="a")
    web.must("DELETE", "/api/topics/" + topic)
    assert [node.topic(topic) for node in cluster.nodes] == [None, None]
    wait_until(lambda: topic not in web.get("/api/topics")["topics"], 5)


def test_tombstone_takes_a_topic_from_one_node(web, cluster, topic):
    one, two = cluster.nodes
    cluster.spread(topic, "c", bodies="a")
    web.must("DELETE", "/api/nodes/" + two.http_address, {"topic": topic})
    assert two.topic(topic) is None and one.topic(topic)
    cluster.wait_known(topic, [one])


@pytest.mark.parametrize(
    "method, path, body, message",
    [
        ("POST", "/api/topics", {"topic": "bad$"}, "INVALID_TOPIC"),
        ("POST", "/api/topics", {"topic": "good", "channel": "bad$"}, "INVALID_CHANNEL"),
        ("POST", "/api/topics", {}, "INVALID_TOPIC"),
        ("POST", "/api/topics/t", {"action": "explode"}, "INVALID_ACTION"),
        ("POST", "/api/topics/t/c", {"action": ""}, "INVALID_ACTION"),
        ("DELETE", "/api/nodes/{down}", b"topic=t", "INVALID_BODY"),
        ("DELETE", "/api/nodes/{down}", {"topic": "bad$"}, "INVALID_TOPIC"),
    ],
)
def test_bad_requests_have_a_code(web, method, path, body, message):
    reply = web.ask(method, path.replace("{down}", PORTS.closed_address()), body)
    assert (reply.status, reply.json()) == (400, {"message": message})


@pytest.mark.parametrize("path", ["/api/topics", "/api/topics/t", "/api/topics/t/c"])
def test_a_body_that_is_not_json_is_a_bad_request(web, path):
    reply = web.ask("POST", path, b"{")
    assert reply.status == 400 and reply.json()["message"]


def test_an_action_on_a_channel_that_some_nodes_lack_is_a_warning(web, cluster, topic):
    cluster.spread(topic)
    cluster.nodes[0].create(topic, "c")
    reply = web.ask("POST", f"/api/topics/{topic}/c", {"action": "pause"})
    assert reply.status == 200 and "CHANNEL_NOT_FOUND" in reply.json()["message"]
    assert cluster.nodes[0].channel(topic, "c")["paused"]


# --- who may


def test_only_admin_users_may_change(admin, cluster):
    web = admin("-admin-user=ann", "-admin-user=joe", *cluster.lookup_flags)
    for method, path in (
        ("POST", "/api/topics"),
        ("POST", "/api/topics/t"),
        ("POST", "/api/topics/t/c"),
        ("DELETE", "/api/topics/t"),
        ("DELETE", "/api/topics/t/c"),
        ("DELETE", "/api/nodes/" + PORTS.closed_address()),
    ):
        for headers in ({}, {"X-Forwarded-User": "eve"}, {"X-Forwarded-User": "ann,joe"}, {"X-User": "ann"}):
            reply = web.ask(method, path, b"{}", headers)
            assert (reply.status, reply.json()) == (403, {"message": "FORBIDDEN"}), (method, path, headers)
    assert web.ask("GET", "/api/topics").status == 200, "everybody may look"
    for user in ("ann", "joe"):
        assert web.ask("POST", "/api/topics", {"topic": unique()}, {"X-Forwarded-User": user}).status == 200


def test_acl_http_header_names_the_header(admin, cluster):
    web = admin("-admin-user=ann", "-acl-http-header=X-Who", *cluster.lookup_flags)
    assert web.ask("POST", "/api/topics", {"topic": unique()}, {"X-Forwarded-User": "ann"}).status == 403
    assert web.ask("POST", "/api/topics", {"topic": unique()}, {"X-Who": "ann"}).status == 200


# --- /config


def test_config_can_be_read_and_partly_changed(web, cluster):
    lookups = web.ask("GET", "/config/nsqlookupd_http_addresses").json()
    assert lookups == cluster.lookups
    down = PORTS.closed_address()
    assert web.ask("PUT", "/config/nsqlookupd_http_addresses", json.dumps([down]).encode()).json() == [down]
    assert web.ask("GET", "/api/topics").status == 502
    assert web.ask("PUT", "/config/nsqlookupd_http_addresses", json.dumps(lookups).encode()).status == 200
    assert web.ask("GET", "/api/topics").status == 200
    assert web.ask("PUT", "/config/log_level", b"debug").status == 200
    assert web.ask("PUT", "/config/log_level", b"loud").json() == {"message": "INVALID_VALUE"}


def test_settings_for_graphs_can_be_read_back(admin, cluster):
    web = admin(
        "-graphite-url=http://graphite.example",
        "-statsd-prefix=x.%s",
        "-statsd-counter-format=c.%s",
        "-statsd-gauge-format=g.%s",
        "-statsd-interval=10s",
        *cluster.lookup_flags,
    )
    got = [
        web.ask("GET", "/config/" + name).body
        for name in ("graphite_url", "statsd_prefix", "statsd_counter_format", "statsd_gauge_format", "statsd_interval")
    ]
    assert got == [b"http://graphite.example", b"x.%s", b"c.%s", b"g.%s", b"10000000000"]


def test_config_is_open_only_to_the_named_network(admin, cluster):
    for cidr, status in (("10.0.0.0/8", 403), ("127.0.0.0/8", 200), ("", 200)):
        web = admin("-allow-config-from-cidr=" + cidr, *cluster.lookup_flags)
        assert web.ask("GET", "/config/log_level", headers={"X-Forwarded-For": "10.1.1.1"}).status == status


# --- who is told


def test_notifications_tell_what_was_done_by_whom(admin, sink, cluster, topic):
    cluster.spread(topic, "c")
    hook = sink()
    web = admin(f"-notification-http-endpoint={hook.url}/hook", *cluster.lookup_flags)
    node = cluster.nodes[0].http_address
    steps = [("POST", "/api/topics", {"topic": topic, "channel": "new"}, ["create_topic", "create_channel"])]
    for path, of in (("/api/topics/" + topic, "topic"), (f"/api/topics/{topic}/c", "channel")):
        steps += [("POST", path, {"action": verb}, [verb + "_" + of]) for verb in ("pause", "unpause", "empty")]
    steps += [
        ("DELETE", f"/api/topics/{topic}/c", None, ["delete_channel"]),
        ("DELETE", "/api/nodes/" + node, {"topic": topic}, ["tombstone_topic_producer"]),
        ("DELETE", "/api/topics/" + topic, None, ["delete_topic"]),
    ]
    told = 0
    for method, path, body, actions in steps:
        web.ask(
            method,
            path,
            body,
            {"Authorization": "Basic " + base64.b64encode(b"bob:pw").decode(), "User-Agent": "test/1"},
        )
        notes = [json.loads(note) for note in (hook.wait(told + len(actions)) and hook.bodies[told:])]
        told += len(actions)
        assert sorted(note["action"] for note in notes) == sorted(actions)
        for note in notes:
            assert note["topic"] == topic and note["user"] == "bob" and note["user_agent"] == "test/1"
            assert note["url"] == f"http://{web.address}{path}"
            assert (
                note["remote_ip"].startswith("127.0.0.1:") and note["via"] and abs(note["timestamp"] - time.time()) < 60
            )
            assert ("channel" in note) == ("channel" in note["action"])
            assert note.get("node") == (node if "tombstone" in note["action"] else None)
    assert hook.requests[0].method == "POST" and hook.requests[0].headers["content-type"] == "application/json"


@pytest.mark.upstream_bug("nsqadmin crashes when the endpoint cannot be reached")
def test_an_action_succeeds_although_nobody_can_be_told(admin, cluster):
    web = admin("-notification-http-endpoint=http://" + PORTS.closed_address(), *cluster.lookup_flags)
    try:
        web.must("POST", "/api/topics", {"topic": unique()})
    except (OSError, HTTPException):
        wait_until(lambda: not web.running(), 5, what="it did crash")
