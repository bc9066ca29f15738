"""AUTH against a fake auth server."""

import json
import time

import pytest
from fakes import AuthServer, grant, permit
from harness import ERROR, RESPONSE, SHARED, Conn, Frame, unique

PUBLISH_ONLY, SUBSCRIBE_ONLY = ("publish",), ("subscribe",)
_auth = {}


@pytest.fixture
def auth():
    """(auth server, node that asks it), both shared by the tests of this file."""
    if "server" not in _auth:
        _auth["server"] = AuthServer()
    return _auth["server"], SHARED.get("auth", "-auth-http-address=" + _auth["server"].address)


@pytest.fixture
def login(auth, connect):
    """login(answer) -> connection that has sent AUTH with a secret that the server answers so."""
    server, node = auth

    def go(answer, check=True, **fields):
        secret = unique("secret")
        server.grants[secret] = answer
        conn = connect(node)
        conn.negotiate(**fields)
        conn.secret = secret
        conn.answer = conn.auth(secret)
        if check:
            assert conn.answer.type == RESPONSE, conn.answer
        return conn

    return go


def test_identify_says_auth_is_required(auth, connect):
    assert connect(auth[1]).negotiate()["auth_required"] is True


def test_success(login):
    conn = login(grant(permit(), permit("other")))
    assert json.loads(conn.answer.data) == {
        "identity": "joe",
        "identity_url": "http://joe.example",
        "permission_count": 2,
    }
    conn.check_alive()


def test_query_to_the_auth_server(auth, login):
    conn = login(grant(permit()))
    request = [r for r in auth[0].requests if r.query.get("secret") == [conn.secret]][0]
    assert (request.method, request.path) == ("GET", "/auth")
    assert request.query["remote_ip"] == ["127.0.0.1"]
    assert request.query["tls"] == ["false"]
    assert request.query["common_name"] == [""]


@pytest.mark.parametrize("secret", ["plain", "a b&c=d?e#f", "gr\u00fc\u00dfe", "x" * 2000])
def test_secrets_arrive_unharmed(auth, connect, secret):
    server, node = auth
    server.grants[secret] = grant(permit())
    frame = connect(node).auth(secret.encode())
    assert frame.type == RESPONSE, frame


@pytest.mark.parametrize("command", ["SUB a b", "PUB a", "MPUB a", "DPUB a 0"])
def test_auth_comes_first(auth, connect, command):
    conn = connect(auth[1])
    name = command.split()[0]
    body = {"PUB": b"\0\0\0\1x", "DPUB": b"\0\0\0\1x"}.get(name, b"")
    conn.send(command.encode() + b"\n" + body)
    conn.expect_fatal("E_AUTH_FIRST AUTH required before " + name)


def test_nop_needs_no_auth(auth, connect):
    conn = connect(auth[1])
    conn.nop()
    conn.expect_silence(0.2)


@pytest.mark.parametrize(
    "answer, text",
    [
        ((403, {"message": "no"}), "E_AUTH_FAILED AUTH failed"),
        ((500, b""), "E_AUTH_FAILED AUTH failed"),
        ((200, b"not json"), "E_AUTH_FAILED AUTH failed"),
        ((200, b"[]"), "E_AUTH_FAILED AUTH failed"),
        ({"authorizations": [permit()]}, "E_AUTH_FAILED AUTH failed"),
        ({"ttl": "10", "authorizations": [permit()]}, "E_AUTH_FAILED AUTH failed"),
        ({"ttl": 10, "authorizations": permit()}, "E_AUTH_FAILED AUTH failed"),
        (grant(permit(), ttl=0), "E_AUTH_FAILED AUTH failed"),
        (grant(permit(), ttl=-5), "E_AUTH_FAILED AUTH failed"),
        (grant(permit(permissions=["publish", "admin"])), "E_AUTH_FAILED AUTH failed"),
        (grant(permit(topic="(")), "E_AUTH_FAILED AUTH failed"),
        (grant(permit(channels=["["])), "E_AUTH_FAILED AUTH failed"),
        (grant(), "E_UNAUTHORIZED AUTH no authorizations found"),
    ],
    ids=[
        "403",
        "500",
        "text",
        "list",
        "no ttl",
        "ttl text",
        "no list",
        "ttl 0",
        "ttl -5",
        "permission",
        "topic regex",
        "channel regex",
        "empty",
    ],
)
def test_failures(login, answer, text):
    conn = login(answer, check=False)
    assert conn.answer == Frame(ERROR, text.encode())
    conn.expect_closed()


def test_auth_server_out_of_reach(make_node):
    server = AuthServer()
    server.close()
    node = make_node("-auth-http-address=" + server.address)
    with Conn(node) as conn:
        assert conn.auth("x") == Frame(ERROR, b"E_AUTH_FAILED AUTH failed")
        conn.expect_closed()


# --- permissions


def test_all_commands_with_full_permission(login, topic):
    conn = login(grant(permit()))
    conn.pub(topic, b"a").mpub(topic, [b"b"]).dpub(topic, 0, b"c").sub(topic, "ch").rdy(5)
    assert len(conn.read_messages(3)) == 3


@pytest.mark.parametrize("command", ["PUB", "MPUB", "DPUB"])
def test_subscribe_only(login, topic, command):
    conn = login(grant(permit(permissions=SUBSCRIBE_ONLY)))
    conn.sub(topic, "ch")
    conn.cmd(command, topic, *([0] if command == "DPUB" else []), body=None if command == "MPUB" else b"x")
    frame = conn.read_reply()
    assert frame == Frame(ERROR, b'E_UNAUTHORIZED AUTH failed for %s on "%s" ""' % (command.encode(), topic.encode()))
    conn.expect_closed()


def test_publish_only(login, topic):
    conn = login(grant(permit(permissions=PUBLISH_ONLY)))
    conn.pub(topic, b"x")
    conn.cmd("SUB", topic, "ch")
    conn.expect_fatal(f'E_UNAUTHORIZED AUTH failed for SUB on "{topic}" "ch"')


@pytest.mark.parametrize(
    "pattern, topic, allowed",
    [
        ("^orders$", "orders", True),
        ("^orders$", "orders2", False),
        ("ord", "my-orders", True),
        ("^(a|b)$", "b", True),
        ("^(a|b)$", "c", False),
        ("^team\\.", "team.x", True),
        ("^team\\.", "teamx", False),
    ],
)
def test_topic_patterns(auth, login, pattern, topic, allowed):
    conn = login(grant(permit(topic=pattern)))
    conn.cmd("PUB", topic, body=b"x")
    frame = conn.read_reply()
    assert (frame.data if allowed else frame.data.split()[0]) == (b"OK" if allowed else b"E_UNAUTHORIZED")


@pytest.mark.parametrize(
    "channels, channel, allowed",
    [(["^x$", "^y$"], "y", True), (["^x$"], "xx", False), ([".*"], "any", True), ([], "any", False)],
)
def test_channel_patterns(login, topic, channels, channel, allowed):
    conn = login(grant(permit(channels=channels)))
    conn.cmd("SUB", topic, channel)
    frame = conn.read_reply()
    assert (frame.data if allowed else frame.data.split()[0]) == (b"OK" if allowed else b"E_UNAUTHORIZED")


def test_any_of_several_entries_is_enough(login, topic):
    conn = login(
        grant(
            permit("^never$"),
            permit(f"^{topic}$", permissions=PUBLISH_ONLY),
            permit(f"^{topic}$", ["^ch$"], SUBSCRIBE_ONLY),
        )
    )
    conn.pub(topic, b"x").sub(topic, "ch").rdy(1)
    assert conn.read_message().body == b"x"


# --- expiry


def test_expired_permission_is_asked_for_again(auth, login, topic):
    conn = login(grant(permit(), ttl=1))
    before = len(auth[0].requests)
    conn.pub(topic, b"a")
    assert len(auth[0].requests) == before
    time.sleep(1.2)
    conn.pub(topic, b"b")
    assert len(auth[0].requests) == before + 1


def test_permission_withdrawn_at_expiry(auth, login, topic):
    conn = login(grant(permit(), ttl=1))
    conn.pub(topic, b"a")
    auth[0].grants[conn.secret] = grant(permit("^other$"))
    time.sleep(1.2)
    conn.cmd("PUB", topic, body=b"b")
    conn.expect_fatal(f'E_UNAUTHORIZED AUTH failed for PUB on "{topic}" ""')


# --- the command itself


def test_auth_twice(login):
    conn = login(grant(permit()))
    conn.cmd("AUTH", body=b"again")
    conn.expect_fatal("E_INVALID AUTH already set")


def test_auth_with_parameters(auth, connect):
    conn = connect(auth[1])
    conn.send(b"AUTH secret\n")
    conn.expect_fatal("E_INVALID AUTH invalid number of parameters")


@pytest.mark.parametrize(
    "size, text",
    [(0, "invalid body size 0"), (-1, "invalid body size -1"), (5242881, "body too big 5242881 > 5242880")],
)
def test_auth_body_size(auth, connect, size, text):
    conn = connect(auth[1])
    conn.send(b"AUTH\n" + size.to_bytes(4, "big", signed=True))
    conn.expect_fatal("E_BAD_BODY AUTH " + text)


def test_auth_after_sub(login, topic):
    conn = login(grant(permit()))
    conn.sub(topic, "ch")
    conn.cmd("AUTH")
    conn.expect_fatal("E_INVALID cannot AUTH in current state")


def test_auth_on_a_server_without(node, connect):
    conn = connect(node)
    conn.cmd("AUTH", body=b"secret")
    conn.expect_fatal("E_AUTH_DISABLED AUTH disabled")


def test_stats_name_the_identity(auth, login, topic):
    conn = login(grant(permit(), identity="jane", url="http://jane.example"))
    conn.sub(topic, "ch")
    (client,) = auth[1].channel(topic, "ch")["clients"]
    assert (client["authed"], client["auth_identity"], client["auth_identity_url"]) == (
        True,
        "jane",
        "http://jane.example",
    )


def test_http_is_not_subject_to_auth(auth, topic):
    assert auth[1].post("/pub", b"x", topic=topic).body == b"OK"


def test_post_method(make_node):
    server = AuthServer()
    server.grants["s3cret"] = grant(permit())
    node = make_node("-auth-http-address=" + server.address, "-auth-http-request-method=post")
    try:
        with Conn(node) as conn:
            assert conn.auth("s3cret").type == RESPONSE
        (request,) = server.requests
        assert (request.method, request.path) == ("POST", "/auth")
        assert json.loads(request.body) == {
            "common_name": [""],
            "remote_ip": ["127.0.0.1"],
            "secret": ["s3cret"],
            "tls": ["false"],
        }
    finally:
        server.close()


def test_accept_header(auth, login):
    conn = login(grant(permit()))
    (request,) = [r for r in auth[0].requests if r.query.get("secret") == [conn.secret]]
    assert request.headers["accept"] == "application/vnd.nsq; version=1.0"


def test_defaults_of_the_answer(login):
    conn = login({"ttl": 10, "authorizations": [permit()]})
    assert json.loads(conn.answer.data) == {"identity": "", "identity_url": "", "permission_count": 1}


def test_auth_before_identify(auth, connect):
    server, node = auth
    server.grants["early"] = grant(permit())
    conn = connect(node)
    assert conn.auth("early").type == RESPONSE
    assert conn.negotiate()["auth_required"] is True
    conn.check_alive()


@pytest.mark.parametrize("tail, text", [(b"\0\0", "failed to read body size"), (b"\0\0\0\5ab", "failed to read body")])
def test_truncated_auth(auth, connect, tail, text):
    conn = connect(auth[1])
    conn.send(b"AUTH\n" + tail)
    conn.half_close()
    conn.expect_fatal("E_BAD_BODY AUTH " + text)
