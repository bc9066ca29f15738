"""HTTP API: publishing, topic and channel endpoints, /config, methods, transport."""

import http.client
import json
import socket
import struct
import threading
import time

import pytest
from harness import LOOPBACK, MAX_BODY, MAX_MSG, Conn, mpub_body, raw_http, unique

V1 = "nsq; version=1.0"


def check_error(reply, status, code):
    assert (reply.status, reply.json()) == (status, {"message": code})
    assert reply.headers["content-type"] == "application/json; charset=utf-8"
    assert reply.headers["x-nsq-content-type"] == V1


# --- /ping and /info


def test_ping(node):
    reply = node.get("/ping")
    assert (reply.status, reply.body) == (200, b"OK")
    assert reply.headers["content-type"].startswith("text/plain")


def test_info(node):
    reply = node.get("/info")
    assert reply.status == 200 and reply.headers["x-nsq-content-type"] == V1
    assert reply.headers["content-type"] == "application/json; charset=utf-8"
    info = reply.json()
    assert (info["tcp_port"], info["http_port"]) == (node.tcp_port, node.http_port)
    assert info["broadcast_address"] == LOOPBACK
    assert info["hostname"] == socket.gethostname()
    assert abs(info["start_time"] - time.time()) < 3600
    assert (info["max_heartbeat_interval"], info["max_output_buffer_timeout"]) == (60_000_000_000, 30_000_000_000)
    assert (info["max_output_buffer_size"], info["max_deflate_level"]) == (65536, 6)
    assert (info["topology_zone"], info["topology_region"]) == ("", "")
    assert info["version"][0].isdigit()


def test_info_with_flags(make_node):
    node = make_node(
        "-broadcast-address=public.example",
        "-topology-zone=z",
        "-topology-region=r",
        "-max-heartbeat-interval=90s",
        "-max-deflate-level=9",
    )
    info = node.get("/info").json()
    assert (info["broadcast_address"], info["topology_zone"], info["topology_region"]) == ("public.example", "z", "r")
    assert (info["max_heartbeat_interval"], info["max_deflate_level"]) == (90_000_000_000, 9)


# --- /pub


def test_pub(node, consume, topic):
    reply = node.post("/pub", b"over http", topic=topic)
    assert (reply.status, reply.body) == (200, b"OK")
    assert reply.headers["content-type"] == "text/plain; charset=utf-8"
    assert reply.headers["x-nsq-content-type"] == V1
    msg = consume(node, topic, "ch").read_message()
    assert (msg.body, msg.attempts) == (b"over http", 1)


def test_pub_keeps_binary_bodies(node, consume, topic):
    body = bytes(range(256)) * 3
    node.must("/pub", body, topic=topic)
    assert consume(node, topic, "ch").read_message().body == body


@pytest.mark.parametrize(
    "params, body, status, code",
    [
        ({}, b"x", 400, "MISSING_ARG_TOPIC"),
        ({"topic": ""}, b"x", 400, "INVALID_TOPIC"),
        ({"topic": "a$b"}, b"x", 400, "INVALID_TOPIC"),
        ({"topic": "x" * 65}, b"x", 400, "INVALID_TOPIC"),
        ({"topic": "t"}, b"", 400, "MSG_EMPTY"),
        ({}, b"", 400, "MSG_EMPTY"),
    ],
)
def test_pub_errors(node, params, body, status, code):
    check_error(node.post("/pub", body, **params), status, code)


def test_pub_largest(node, consume, topic):
    body = bytes(MAX_MSG)
    node.must("/pub", body, topic=topic)
    assert consume(node, topic, "ch").read_message().body == body


def test_pub_too_large(node, topic):
    reply = raw_http(
        node,
        b"POST /pub?topic=%s HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n" % (topic.encode(), MAX_MSG + 1),
        until_close=False,
    )
    assert reply.split(b"\r\n")[0].split()[1] == b"413" and reply.endswith(b'{"message":"MSG_TOO_BIG"}')
    assert node.topic(topic) is None


def test_pub_too_large_chunked(small, topic):
    def chunks(size):
        yield b"x" * size

    assert small.http("POST", "/pub", chunks(100), topic=topic).status == 200
    reply = small.http("POST", "/pub", chunks(101), topic=topic)
    check_error(reply, 413, "MSG_TOO_BIG")


def test_parameters_come_from_the_query_only(node, topic):
    reply = node.http(
        "POST", "/topic/create", "topic=" + topic, headers={"Content-Type": "application/x-www-form-urlencoded"}
    )
    check_error(reply, 400, "MISSING_ARG_TOPIC")
    assert node.topic(topic) is None


@pytest.mark.parametrize("path", ["/pub?topic=%zz", "/stats?format=%zz", "/topic/create?topic=%q"])
def test_malformed_query(node, path):
    reply = node.http("GET" if path.startswith("/stats") else "POST", path, body=b"x")
    check_error(reply, 400, "INVALID_REQUEST")


def test_pub_defer(warm, consume):
    node, topic, channel = warm
    conn = consume(node, topic, channel)
    start = time.monotonic()
    node.must("/pub", b"later", topic=topic, defer=600)
    node.wait_channel(topic, channel, deferred_count=1)
    assert conn.read_message(4).body == b"later"
    assert 0.55 <= time.monotonic() - start <= 1.6


@pytest.mark.parametrize("defer", ["-1", "abc", "3600001", "", "1.5"])
def test_pub_bad_defer(node, topic, defer):
    check_error(node.post("/pub", b"x", topic=topic, defer=defer), 400, "INVALID_DEFER")
    entry = node.topic(topic)
    assert entry is None or entry["message_count"] == 0


@pytest.mark.parametrize("defer", ["0", "3600000"])
def test_pub_defer_range(node, topic, defer):
    node.must("/pub", b"x", topic=topic, defer=defer)


def test_pub_of_a_newline(node, consume, topic):
    node.must("/pub", b"\n", topic=topic)
    assert consume(node, topic, "ch").read_message().body == b"\n"


def test_plus_is_a_space(node, topic):
    check_error(node.post(f"/topic/create?topic={topic}+x"), 400, "INVALID_TOPIC")


def test_escaped_names(node, topic):
    node.must(f"/topic/create?topic={topic}%2Ex%5fy")
    assert node.topic(topic + ".x_y")


def test_unknown_parameters_are_ignored(node, topic):
    node.must("/pub", b"x", topic=topic, foo="bar", channel="zzz")
    assert node.topic(topic)["channels"] == []


def test_parallel_publishing(node, topic):
    failures = []

    def work(who):
        conn = http.client.HTTPConnection(LOOPBACK, node.http_port, timeout=10)
        for n in range(50):
            conn.request("POST", "/pub?topic=" + topic, b"%d/%d" % (who, n))
            reply = conn.getresponse()
            if reply.read() != b"OK":
                failures.append(reply.status)
        conn.close()

    threads = [threading.Thread(target=work, args=(n,)) for n in range(10)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(30)
    assert not failures and node.topic(topic)["message_count"] == 500


# --- /mpub


def test_mpub_text(node, consume, topic):
    assert node.post("/mpub", b"one\ntwo\r\nthree", topic=topic).body == b"OK"
    got = consume(node, topic, "ch", 5).read_messages(3)
    assert sorted(m.body for m in got) == [b"one", b"three", b"two\r"]


@pytest.mark.parametrize("body, count", [(b"a\nb\n", 2), (b"\n\na\n\nb", 2), (b"a", 1), (b"", 0), (b"\n\n", 0)])
def test_mpub_text_skips_empty_lines(node, topic, body, count):
    assert node.post("/mpub", body, topic=topic).status == 200
    assert node.topic(topic)["message_count"] == count


@pytest.mark.parametrize("flag", ["true", "1", "yes", ""])
def test_mpub_binary(node, consume, topic, flag):
    bodies = [b"a\nb", b"\0\1\2", b"x" * 1000]
    assert node.post("/mpub", mpub_body(bodies), topic=topic, binary=flag).body == b"OK"
    assert sorted(m.body for m in consume(node, topic, "ch", 5).read_messages(3)) == sorted(bodies)


@pytest.mark.parametrize("flag", ["false", "0"])
def test_mpub_binary_off(node, topic, flag):
    node.must("/mpub", b"a\nb", topic=topic, binary=flag)
    assert node.topic(topic)["message_count"] == 2


@pytest.mark.parametrize(
    "body, code",
    [
        (b"", "BAD_BODY"),
        (b"\0\0", "BAD_BODY"),
        (struct.pack(">i", 0), "BAD_BODY"),
        (struct.pack(">i", -1), "BAD_BODY"),
        (struct.pack(">i", 2_000_000), "BAD_BODY"),
        (struct.pack(">ii", 1, 0), "BAD_MESSAGE"),
        (struct.pack(">ii", 1, -1), "BAD_MESSAGE"),
        (struct.pack(">ii", 1, MAX_MSG + 1), "BAD_MESSAGE"),
        (struct.pack(">ii", 1, 5) + b"abc", "BAD_MESSAGE"),
        (struct.pack(">ii", 2, 1) + b"a", "BAD_MESSAGE"),
    ],
    ids=[
        "empty",
        "short",
        "zero",
        "negative",
        "huge",
        "empty message",
        "negative message",
        "huge message",
        "short message",
        "missing message",
    ],
)
def test_mpub_binary_errors(node, topic, body, code):
    check_error(node.post("/mpub", body, topic=topic, binary="true"), 413, code)
    entry = node.topic(topic)
    assert entry is None or entry["message_count"] == 0


@pytest.mark.parametrize("params, code", [({}, "MISSING_ARG_TOPIC"), ({"topic": "a$b"}, "INVALID_TOPIC")])
def test_mpub_topic_errors(node, params, code):
    check_error(node.post("/mpub", b"x", **params), 400, code)


def test_mpub_limits(small, topic):
    small.must("/mpub", b"\n".join([b"x" * 100] * 9), topic=topic)
    check_error(small.post("/mpub", b"\n".join([b"ok", b"x" * 101]), topic=topic), 413, "MSG_TOO_BIG")
    check_error(small.post("/mpub", b"x\n" * 501, topic=topic), 413, "BODY_TOO_BIG")
    assert small.topic(topic)["message_count"] == 9


def test_mpub_too_large(node, topic):
    reply = raw_http(
        node,
        b"POST /mpub?topic=%s HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n" % (topic.encode(), MAX_BODY + 1),
        until_close=False,
    )
    assert reply.split(b"\r\n")[0].split()[1] == b"413" and reply.endswith(b'{"message":"BODY_TOO_BIG"}')


def test_mpub_text_with_a_line_of_the_maximum_size(node, topic):
    node.must("/mpub", b"a\n" + bytes([1]) * MAX_MSG + b"\nb", topic=topic)
    assert node.topic(topic)["message_bytes"] == MAX_MSG + 2
    check_error(node.post("/mpub", b"a\n" + bytes([1]) * (MAX_MSG + 1) + b"\nb", topic=topic), 413, "MSG_TOO_BIG")
    assert node.topic(topic)["message_count"] == 3


def test_chunked_bodies(node, consume, topic):
    def pieces(data, size):
        for at in range(0, len(data), size):
            yield data[at : at + size]

    body = bytes(range(256)) * 40
    assert node.http("POST", "/pub", pieces(body, 100), topic=topic).status == 200
    assert node.http("POST", "/mpub", pieces(mpub_body([body, b"x"]), 7), topic=topic, binary="1").status == 200
    got = consume(node, topic, "ch", 5).read_messages(3)
    assert sorted(m.body for m in got) == sorted([body, body, b"x"])


# --- topics and channels

TOPIC_ACTIONS = ["create", "delete", "empty", "pause", "unpause"]


@pytest.mark.parametrize("action", TOPIC_ACTIONS)
def test_topic_action(node, topic, action):
    if action != "create":
        node.create(topic)
    reply = node.must("/topic/" + action, topic=topic)
    assert reply.body == b"" and reply.headers["x-nsq-content-type"] == V1
    assert (node.topic(topic) is None) == (action == "delete")


@pytest.mark.parametrize("action", TOPIC_ACTIONS)
def test_topic_action_needs_a_topic(node, action):
    check_error(node.post("/topic/" + action), 400, "MISSING_ARG_TOPIC")


@pytest.mark.parametrize("action", TOPIC_ACTIONS[1:])
def test_topic_action_on_unknown_topic(node, topic, action):
    check_error(node.post("/topic/" + action, topic=topic), 404, "TOPIC_NOT_FOUND")
    assert node.topic(topic) is None


@pytest.mark.parametrize("action", ["create", "empty"])
@pytest.mark.parametrize("name", ["a$b", "x" * 65, "#ephemeral"])
def test_topic_action_on_invalid_name(node, action, name):
    check_error(node.post("/topic/" + action, topic=name), 400, "INVALID_TOPIC")


@pytest.mark.parametrize("action", TOPIC_ACTIONS)
def test_channel_action(node, topic, action):
    node.create(topic)
    if action != "create":
        node.create(topic, "ch")
    reply = node.must("/channel/" + action, topic=topic, channel="ch")
    assert reply.body == b"" and reply.headers["x-nsq-content-type"] == V1
    assert (node.channel(topic, "ch") is None) == (action == "delete")


@pytest.mark.parametrize("action", TOPIC_ACTIONS)
@pytest.mark.parametrize(
    "params, code",
    [
        ({}, "MISSING_ARG_TOPIC"),
        ({"channel": "ch"}, "MISSING_ARG_TOPIC"),
        ({"topic": "a$b", "channel": "ch"}, "INVALID_ARG_TOPIC"),
        ({"topic": "t"}, "MISSING_ARG_CHANNEL"),
        ({"topic": "t", "channel": "a$b"}, "INVALID_ARG_CHANNEL"),
    ],
    ids=lambda v: v if isinstance(v, str) else "",
)
def test_channel_action_errors(node, action, params, code):
    check_error(node.post("/channel/" + action, **params), 400, code)


@pytest.mark.parametrize("action", TOPIC_ACTIONS)
def test_channel_action_on_unknown(node, topic, action):
    check_error(node.post("/channel/" + action, topic=topic, channel="ch"), 404, "TOPIC_NOT_FOUND")
    node.create(topic)
    if action != "create":
        check_error(node.post("/channel/" + action, topic=topic, channel="ch"), 404, "CHANNEL_NOT_FOUND")


@pytest.mark.parametrize("times", [2])
def test_create_is_idempotent(node, topic, times):
    for _ in range(times):
        node.create(topic, "ch")
        node.must("/pub", b"x", topic=topic)
    assert node.wait_channel(topic, "ch", depth=2)


# --- routes and methods


@pytest.mark.parametrize(
    "method, path",
    [
        ("POST", "/stats"),
        ("POST", "/ping"),
        ("POST", "/info"),
        ("GET", "/pub"),
        ("GET", "/mpub"),
        ("PUT", "/pub"),
        ("DELETE", "/topic/create"),
        ("GET", "/topic/create"),
        ("GET", "/topic/delete"),
        ("GET", "/channel/create"),
        ("GET", "/channel/pause"),
        ("POST", "/config/log_level"),
    ],
)
def test_wrong_method(node, method, path):
    reply = node.http(method, path, body=b"" if method != "GET" else None)
    check_error(reply, 405, "METHOD_NOT_ALLOWED")
    assert reply.headers["allow"]


@pytest.mark.parametrize(
    "path",
    [
        "/nothing",
        "/",
        "/topic",
        "/topic/nothing",
        "/put",
        "/mput",
        "/create_topic",
        "/delete_channel",
        "/pause_channel",
    ],
)
@pytest.mark.parametrize("method", ["GET", "POST"])
def test_unknown_path(node, method, path):
    check_error(node.http(method, path, body=b"x" if method == "POST" else None), 404, "NOT_FOUND")


@pytest.mark.parametrize(
    "path, method",
    [("/ping", "GET"), ("/stats", "GET"), ("/pub", "POST"), ("/topic/create", "POST"), ("/config/log_level", "PUT")],
)
def test_allow_header(node, path, method):
    reply = node.http("DELETE", path)
    assert reply.status == 405
    assert method in [m.strip() for m in reply.headers["allow"].split(",")]


# --- /config


@pytest.mark.parametrize(
    "option, value",
    [
        ("mem_queue_size", 10000),
        ("max_msg_size", 1048576),
        ("max_body_size", 5242880),
        ("max_rdy_count", 2500),
        ("msg_timeout", 60_000_000_000),
        ("max_msg_timeout", 900_000_000_000),
        ("max_req_timeout", 3_600_000_000_000),
        ("sync_every", 2500),
        ("sync_timeout", 2_000_000_000),
        ("max_bytes_per_file", 104857600),
        ("deflate", True),
        ("snappy", True),
        ("max_deflate_level", 6),
        ("nsqlookupd_tcp_addresses", []),
        ("statsd_interval", 60_000_000_000),
        ("max_channel_consumers", 0),
        ("max_heartbeat_interval", 60_000_000_000),
    ],
)
def test_get_config(node, option, value):
    reply = node.get("/config/" + option)
    assert reply.status == 200 and reply.json() == value
    assert reply.headers["content-type"] == "application/json; charset=utf-8"


def test_get_config_strings_are_raw(node):
    assert node.get("/config/data_path").body.decode() == node.data_path
    assert node.get("/config/broadcast_address").body == b"127.0.0.1"


@pytest.mark.parametrize("option", ["nothing", "mem-queue-size", "version", "config", "node_id", "lookupd_tcp_address"])
def test_get_unknown_config(node, option):
    check_error(node.get("/config/" + option), 400, "INVALID_OPTION")


@pytest.mark.parametrize(
    "text, number", [("debug", 1), ("info", 2), ("warn", 3), ("error", 4), ("fatal", 5), ("WARN", 3)]
)
def test_put_log_level(small, text, number):
    reply = small.http("PUT", "/config/log_level", text.encode())
    assert (reply.status, reply.json()) == (200, number)
    assert small.get("/config/log_level").json() == number
    small.http("PUT", "/config/log_level", b"info")


@pytest.mark.parametrize(
    "option, body, status, code",
    [
        ("log_level", b"loud", 400, "INVALID_VALUE"),
        ("log_level", b'"info"', 400, "INVALID_VALUE"),
        ("log_level", b"", 413, "INVALID_VALUE"),
        ("nsqlookupd_tcp_addresses", b"not json", 400, "INVALID_VALUE"),
        ("mem_queue_size", b"5", 400, "INVALID_OPTION"),
        ("nothing", b"5", 400, "INVALID_OPTION"),
        ("log_level", b"x" * 101, 413, "INVALID_VALUE"),
    ],
)
def test_put_config_errors(small, option, body, status, code):
    check_error(small.http("PUT", "/config/" + option, body), status, code)


# --- transport


def test_keep_alive(node):
    conn = http.client.HTTPConnection(LOOPBACK, node.http_port, timeout=5)
    for _ in range(3):
        conn.request("GET", "/ping")
        reply = conn.getresponse()
        assert reply.read() == b"OK"
        sock = conn.sock
        assert sock is not None
    conn.close()


def test_pipelined_requests(node):
    got = raw_http(
        node,
        b"GET /ping HTTP/1.1\r\nHost: x\r\n\r\n" * 2 + b"GET /ping HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n",
    )
    assert got.count(b"HTTP/1.1 200 OK") == 3 and got.endswith(b"OK")


def test_http_1_0(node):
    got = raw_http(node, b"GET /ping HTTP/1.0\r\n\r\n")
    assert got.split(b" ")[1] == b"200" and got.endswith(b"\r\n\r\nOK")


def test_something_that_is_not_http(node):
    got = raw_http(node, b"  V2IDENTIFY\n\0\0\0\2{}")
    assert got.startswith(b"HTTP/1.1 400 Bad Request\r\n")
    node.get("/ping")


def test_expect_100_continue(node, topic):
    with socket.create_connection((LOOPBACK, node.http_port), 5) as sock:
        sock.sendall(
            b"POST /pub?topic=%s HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\nExpect: 100-continue\r\n\r\n"
            % topic.encode()
        )
        assert sock.recv(1000).startswith(b"HTTP/1.1 100")
        sock.sendall(b"hello")
        assert b"200 OK" in sock.recv(1000)
    assert node.topic(topic)["message_bytes"] == 5


def test_large_uploads_while_tcp_clients_work(node, connect, topic):
    conn = connect(node)
    for _ in range(3):
        node.must("/mpub", mpub_body([bytes(MAX_MSG)] * 4), topic=topic, binary="true")
        conn.check_alive()
    assert node.topic(topic)["message_bytes"] == 12 * MAX_MSG
    node.must("/topic/delete", topic=topic)


def test_http_can_be_switched_off(make_node):
    node = make_node("-http-address=")
    with Conn(node) as conn:
        conn.check_alive()
    with pytest.raises(OSError):
        node.get("/ping")


def test_json_of_the_api_is_compact(node):
    assert node.get("/nothing").body == b'{"message":"NOT_FOUND"}'
    assert json.loads(node.get("/info").body) and b'": ' not in node.get("/info").body


def test_names_with_hash_must_be_escaped(node):
    name = unique("t") + "#ephemeral"
    node.must("/topic/create", topic=name)
    assert node.topic(name)
    node.must("/topic/delete", topic=name)


def test_connection_survives_errors(node, topic):
    conn = http.client.HTTPConnection(LOOPBACK, node.http_port, timeout=5)
    conn.connect()
    sock = conn.sock
    for method, path, body, status in [
        ("GET", "/nothing", None, 404),
        ("POST", "/pub", b"x", 400),
        ("POST", "/nothing", b"some body", 404),
        ("GET", "/pub", None, 405),
        ("POST", "/pub?topic=" + topic, b"x", 200),
    ]:
        conn.request(method, path, body)
        reply = conn.getresponse()
        reply.read()
        assert reply.status == status
        assert conn.sock is sock
    conn.close()
