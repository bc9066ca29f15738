"""IDENTIFY: negotiation fields, their limits and defaults, the answer, errors."""

import json

import pytest
from harness import RESPONSE, Frame, unique

ANSWER = {
    "max_rdy_count": int,
    "version": str,
    "max_msg_timeout": int,
    "msg_timeout": int,
    "tls_v1": bool,
    "deflate": bool,
    "deflate_level": int,
    "max_deflate_level": int,
    "snappy": bool,
    "sample_rate": int,
    "auth_required": bool,
    "output_buffer_size": int,
    "output_buffer_timeout": int,
}


def test_plain_answer_is_ok(node, connect):
    assert connect(node).identify_frame({"client_id": "a"}) == Frame(RESPONSE, b"OK")


@pytest.mark.parametrize(
    "body",
    [
        b"{}",
        b" {} ",
        b'{"client_id":null}',
        b'{"short_id":"a","long_id":"b"}',
        b'{"no_such_key":[1,{"x":2}]}',
        b'{"client_id":"\\u00e9\xc3\xa9"}',
    ],
)
def test_accepted_bodies(node, connect, body):
    conn = connect(node)
    assert conn.identify_frame(body) == Frame(RESPONSE, b"OK")
    conn.check_alive()


def test_parameters_on_the_line_are_ignored(node, connect):
    conn = connect(node)
    conn.cmd("IDENTIFY", "a", "b", body=b"{}")
    conn.expect_ok()


def test_without_feature_negotiation_nothing_is_upgraded(node, connect):
    conn = connect(node)
    frame = conn.identify_frame({"snappy": True, "deflate": True, "tls_v1": True})
    assert frame == Frame(RESPONSE, b"OK")
    conn.check_alive()


def test_answer_has_every_field_with_its_default(node, connect):
    answer = connect(node).negotiate()
    for key, kind in ANSWER.items():
        assert type(answer[key]) is kind, key
    assert answer["version"]
    assert {k: answer[k] for k in ANSWER if k != "version"} == {
        "max_rdy_count": 2500,
        "max_msg_timeout": 900000,
        "msg_timeout": 60000,
        "tls_v1": False,
        "deflate": False,
        "deflate_level": 6,
        "max_deflate_level": 6,
        "snappy": False,
        "sample_rate": 0,
        "auth_required": False,
        "output_buffer_size": 16384,
        "output_buffer_timeout": 250,
    }


def test_answer_follows_the_flags(small, connect):
    answer = connect(small).negotiate()
    assert answer["max_rdy_count"] == 50
    assert answer["max_msg_timeout"] == 300_000
    assert answer["msg_timeout"] == 30_000
    assert answer["max_deflate_level"] == 3
    assert answer["deflate_level"] == 3
    assert answer["output_buffer_timeout"] == 100


def test_tls_is_not_offered_without_a_certificate(node, connect):
    conn = connect(node)
    assert conn.negotiate(tls_v1=True)["tls_v1"] is False
    conn.check_alive()


def test_features_come_only_on_request(tls_node, connect):
    answer = connect(tls_node).negotiate()
    assert (answer["tls_v1"], answer["snappy"], answer["deflate"]) == (False, False, False)


@pytest.mark.parametrize("value", [-1, 0, 1000, 30000, 60000])
def test_heartbeat_interval_accepted(node, connect, value):
    conn = connect(node)
    conn.negotiate(heartbeat_interval=value)
    conn.check_alive()


@pytest.mark.parametrize("value", [-2, 1, 999, 60001, 2**31])
def test_heartbeat_interval_refused(node, connect, value):
    conn = connect(node)
    conn.cmd("IDENTIFY", body=json.dumps({"heartbeat_interval": value}).encode())
    conn.expect_fatal(f"E_BAD_BODY IDENTIFY heartbeat interval ({value}) is invalid")


def test_heartbeat_limit_flag(small, connect):
    connect(small).negotiate(heartbeat_interval=10000)
    conn = connect(small)
    conn.cmd("IDENTIFY", body=b'{"heartbeat_interval":10001}')
    conn.expect_fatal("E_BAD_BODY IDENTIFY heartbeat interval (10001) is invalid")


@pytest.mark.parametrize("value, effective", [(0, 16384), (64, 64), (16385, 16385), (65536, 65536), (-1, 1)])
def test_output_buffer_size_accepted(node, connect, value, effective):
    answer = connect(node).negotiate(output_buffer_size=value)
    assert answer["output_buffer_size"] == effective
    if value == -1:
        assert answer["output_buffer_timeout"] == 0


@pytest.mark.parametrize("value", [-2, 1, 63, 65537])
def test_output_buffer_size_refused(node, connect, value):
    conn = connect(node)
    conn.cmd("IDENTIFY", body=json.dumps({"output_buffer_size": value}).encode())
    conn.expect_fatal(f"E_BAD_BODY IDENTIFY output buffer size ({value}) is invalid")


@pytest.mark.parametrize("value, effective", [(0, 250), (25, 25), (30000, 30000), (-1, 0)])
def test_output_buffer_timeout_accepted(node, connect, value, effective):
    assert connect(node).negotiate(output_buffer_timeout=value)["output_buffer_timeout"] == effective


@pytest.mark.parametrize("value", [-2, 1, 24, 30001])
def test_output_buffer_timeout_refused(node, connect, value):
    conn = connect(node)
    conn.cmd("IDENTIFY", body=json.dumps({"output_buffer_timeout": value}).encode())
    conn.expect_fatal(f"E_BAD_BODY IDENTIFY output buffer timeout ({value}) is invalid")


@pytest.mark.parametrize(
    "field, good, bad, name",
    [
        ("output_buffer_size", 1024, 1025, "output buffer size"),
        ("output_buffer_timeout", 1000, 1001, "output buffer timeout"),
        ("output_buffer_timeout", 50, 49, "output buffer timeout"),
        ("msg_timeout", 300000, 300001, "msg timeout"),
    ],
)
def test_limits_come_from_flags(small, connect, field, good, bad, name):
    assert connect(small).negotiate(**{field: good})[field] == good
    conn = connect(small)
    conn.cmd("IDENTIFY", body=json.dumps({field: bad}).encode())
    conn.expect_fatal(f"E_BAD_BODY IDENTIFY {name} ({bad}) is invalid")


@pytest.mark.parametrize("value", [0, 1, 50, 99])
def test_sample_rate_accepted(node, connect, value):
    assert connect(node).negotiate(sample_rate=value)["sample_rate"] == value


@pytest.mark.parametrize("value", [-1, 100, 1000])
def test_sample_rate_refused(node, connect, value):
    conn = connect(node)
    conn.cmd("IDENTIFY", body=json.dumps({"sample_rate": value}).encode())
    conn.expect_fatal(f"E_BAD_BODY IDENTIFY sample rate ({value}) is invalid")


@pytest.mark.parametrize("value, effective", [(0, 60000), (1000, 1000), (1001, 1001), (900000, 900000)])
def test_msg_timeout_accepted(node, connect, value, effective):
    assert connect(node).negotiate(msg_timeout=value)["msg_timeout"] == effective


@pytest.mark.parametrize("value", [-1, 1, 999, 900001])
def test_msg_timeout_refused(node, connect, value):
    conn = connect(node)
    conn.cmd("IDENTIFY", body=json.dumps({"msg_timeout": value}).encode())
    conn.expect_fatal(f"E_BAD_BODY IDENTIFY msg timeout ({value}) is invalid")


@pytest.mark.parametrize("value, effective", [(1, 1), (4, 4), (6, 6), (9, 6), (0, 6), (-1, 6)])
def test_deflate_level_is_clamped(node, connect, value, effective):
    conn = connect(node)
    assert conn.negotiate(deflate=True, deflate_level=value)["deflate_level"] == effective
    conn.check_alive()


@pytest.mark.parametrize(
    "body",
    [
        b"[]",
        b'"x"',
        b"1",
        b"true",
        b"{",
        b"",
        b'{"a":1}x',
        b"not json",
        b'{"heartbeat_interval":"1000"}',
        b'{"msg_timeout":1000.5}',
        b'{"feature_negotiation":"yes"}',
        b'{"client_id":5}',
        b'{"tls_v1":1}',
        b'{"sample_rate":"10"}',
    ],
    ids=repr,
)
def test_undecodable_bodies(node, connect, body):
    conn = connect(node)
    if body:
        conn.cmd("IDENTIFY", body=body)
        conn.expect_fatal("E_BAD_BODY IDENTIFY failed to decode JSON body")
    else:
        conn.cmd("IDENTIFY", body=b"")
        conn.expect_fatal("E_BAD_BODY IDENTIFY invalid body size 0")


def test_negative_body_size(node, connect):
    conn = connect(node)
    conn.send(b"IDENTIFY\n\xff\xff\xff\xff")
    conn.expect_fatal("E_BAD_BODY IDENTIFY invalid body size -1")


def test_body_too_big(node, connect):
    conn = connect(node)
    conn.send(b"IDENTIFY\n" + (5242881).to_bytes(4, "big"))
    conn.expect_fatal("E_BAD_BODY IDENTIFY body too big 5242881 > 5242880")


@pytest.mark.parametrize(
    "tail, text", [(b"\0\0", "failed to read body size"), (b"\0\0\0\x20{}", "failed to read body")]
)
def test_truncated_body(node, connect, tail, text):
    conn = connect(node)
    conn.send(b"IDENTIFY\n" + tail)
    conn.half_close()
    conn.expect_fatal("E_BAD_BODY IDENTIFY " + text)


def test_identify_may_be_repeated_before_sub(node, connect):
    conn = connect(node)
    assert conn.negotiate(msg_timeout=2000)["msg_timeout"] == 2000
    assert conn.negotiate(msg_timeout=3000)["msg_timeout"] == 3000
    conn.identify(client_id="third")
    conn.check_alive()


def test_repeated_identify_keeps_what_it_does_not_name(node, connect):
    conn = connect(node)
    conn.negotiate(msg_timeout=2000, output_buffer_size=1000, output_buffer_timeout=500)
    answer = conn.negotiate()
    assert (answer["msg_timeout"], answer["output_buffer_size"], answer["output_buffer_timeout"]) == (2000, 1000, 500)


def test_identify_after_sub(node, connect, topic):
    conn = connect(node)
    conn.sub(topic, "ch")
    conn.cmd("IDENTIFY")
    conn.expect_fatal("E_INVALID cannot IDENTIFY in current state")


def test_snappy_and_deflate_together(node, connect):
    conn = connect(node)
    conn.cmd("IDENTIFY", body=b'{"feature_negotiation":true,"snappy":true,"deflate":true}')
    conn.expect_fatal("E_IDENTIFY_FAILED cannot enable both deflate and snappy compression")


def test_names_show_up_in_stats(node, connect, consume, topic):
    name = unique("client")
    conn = connect(node)
    conn.identify(client_id=name, hostname="host.example", user_agent="suite/1.0")
    conn.sub(topic, "ch")
    (client,) = node.channel(topic, "ch")["clients"]
    assert client["client_id"] == name
    assert client["hostname"] == "host.example"
    assert client["user_agent"] == "suite/1.0"


def test_effective_sample_rate_shows_up_in_stats(node, consume, topic):
    consume(node, topic, "ch", sample_rate=33)
    assert node.channel(topic, "ch")["clients"][0]["sample_rate"] == 33


@pytest.mark.parametrize(
    "field",
    [
        "client_id",
        "heartbeat_interval",
        "output_buffer_size",
        "output_buffer_timeout",
        "sample_rate",
        "msg_timeout",
        "deflate_level",
        "snappy",
        "tls_v1",
    ],
)
def test_null_means_default(node, connect, field):
    answer = connect(node).negotiate(**{field: None})
    assert (
        answer["msg_timeout"],
        answer["output_buffer_size"],
        answer["output_buffer_timeout"],
        answer["sample_rate"],
        answer["snappy"],
    ) == (60000, 16384, 250, 0, False)


def test_white_space_and_escapes(node, connect, topic):
    conn = connect(node)
    name = unique("caf\u00e9")
    escaped = name.replace("\u00e9", "\\u00e9")
    body = '\n{\t"client_id" :\r\n "' + escaped + '" , "user_agent":"a\\"b\\\\c\\/d<&>" }\n'
    assert conn.identify_frame(body.encode()) == Frame(RESPONSE, b"OK")
    conn.sub(topic, "ch")
    (client,) = node.channel(topic, "ch")["clients"]
    assert (client["client_id"], client["user_agent"]) == (name, 'a"b\\c/d<&>')


def test_sample_rate_is_not_kept_by_a_later_identify(node, connect):
    conn = connect(node)
    assert conn.negotiate(sample_rate=30)["sample_rate"] == 30
    assert conn.negotiate()["sample_rate"] == 0


def test_identify_after_publishing(node, connect, topic):
    conn = connect(node)
    conn.pub(topic, b"x")
    assert conn.negotiate(msg_timeout=5000)["msg_timeout"] == 5000
    conn.sub(topic, "ch").rdy(1)
    assert conn.read_message().body == b"x"


@pytest.mark.either("the reference blanks the names; the remote address is a sensible default too")
def test_names_left_out(node, connect, topic):
    conn = connect(node)
    conn.identify()
    conn.sub(topic, "ch")
    (client,) = node.channel(topic, "ch")["clients"]
    assert client["client_id"] in ("", "127.0.0.1") and client["hostname"] in ("", "127.0.0.1")


@pytest.mark.parametrize(
    "size, timeout, answer", [(-1, -1, (1, 0)), (0, 0, (16384, 250)), (-1, 1000, (1, 0)), (1000, -1, (1000, 0))]
)
def test_buffer_settings_together(node, connect, size, timeout, answer):
    got = connect(node).negotiate(output_buffer_size=size, output_buffer_timeout=timeout)
    assert (got["output_buffer_size"], got["output_buffer_timeout"]) == answer
