"""TLS on the TCP port and HTTPS: upgrade, policies, requirement, combination with compression."""

import json
import socket
import ssl

import pytest
from harness import ERROR, LOOPBACK, RESPONSE, SHARED, Closed, Conn, Deflate, Frame, Snappy, insecure_tls


def handshake_refused(conn, context):
    """TLS 1.3 servers report a bad client certificate only after the client's handshake."""
    try:
        conn.start_tls(context)
        conn.sock.settimeout(3)
        frame = conn.read_raw(3)
    except (OSError, Closed):
        return True
    return frame.type == ERROR


def begin(conn, **fields):
    frame = conn.identify_frame(dict(fields, feature_negotiation=True, tls_v1=True))
    answer = json.loads(frame.data)
    assert answer["tls_v1"] is True
    return answer


def test_upgrade(tls_node, connect, certs, topic):
    conn = connect(tls_node)
    begin(conn)
    conn.start_tls(certs.verifying())
    assert conn.read_raw() == Frame(RESPONSE, b"OK")
    conn.sub(topic, "ch").rdy(1).pub(topic, b"secret")
    assert conn.read_message().body == b"secret"


def test_plain_connections_still_work(tls_node, connect):
    connect(tls_node).check_alive()


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_versions(tls_node, connect, topic, version):
    context = insecure_tls()
    context.minimum_version = context.maximum_version = version
    conn = connect(tls_node)
    conn.negotiate(tls=context, tls_v1=True)
    conn.sub(topic, "ch")
    (client,) = tls_node.channel(topic, "ch")["clients"]
    assert client["tls"] is True
    assert client["tls_version"] == version.name.replace("v", "").replace("_", ".")
    assert client["tls_cipher_suite"]


def test_minimum_version(make_node, certs):
    node = make_node(*certs.server_flags("-tls-min-version=tls1.3"))
    old = insecure_tls()
    old.maximum_version = ssl.TLSVersion.TLSv1_2
    with Conn(node) as conn:
        begin(conn)
        assert handshake_refused(conn, old)
    with Conn(node) as conn:
        conn.negotiate(tls_v1=True)
        conn.check_alive()


@pytest.mark.parametrize("kind", ["snappy", "deflate"])
def test_with_compression(tls_node, connect, topic, kind):
    conn = connect(tls_node)
    answer = begin(conn, **{kind: True})
    assert answer[kind] is True
    conn.start_tls(insecure_tls())
    assert conn.read_raw() == Frame(RESPONSE, b"OK")
    conn.push_layer(Snappy() if kind == "snappy" else Deflate())
    assert conn.read_raw() == Frame(RESPONSE, b"OK")
    conn.expect_silence(0.2)
    body = b"both layers " * 5000
    conn.pub(topic, body)
    conn.sub(topic, "ch").rdy(1)
    assert conn.read_message().body == body
    (client,) = tls_node.channel(topic, "ch")["clients"]
    assert client["tls"] is True and client[kind] is True


def test_large_messages_over_tls(tls_node, connect, topic):
    conn = connect(tls_node)
    conn.negotiate(tls_v1=True)
    body = bytes(range(256)) * 4096
    conn.pub(topic, body)
    conn.sub(topic, "ch").rdy(1)
    assert conn.read_message(10).body == body


def test_garbage_instead_of_a_handshake(tls_node, connect):
    conn = connect(tls_node)
    begin(conn)
    conn.sock.sendall(b"SUB a b\n" + bytes(20))
    frames = []
    try:
        while True:
            frames.append(conn.read_raw(3))
    except Closed:
        pass
    except AssertionError:  # a TLS alert in front of the frame
        pass
    assert all(f.type == ERROR and f.data.startswith(b"E_IDENTIFY_FAILED") for f in frames)
    connect(tls_node).check_alive()


def test_client_that_leaves_during_the_handshake(tls_node, connect):
    conn = connect(tls_node)
    begin(conn)
    conn.close()
    connect(tls_node).check_alive()


@pytest.fixture
def required(certs):
    return SHARED.get("tls-required", *certs.server_flags("-tls-required=true"))


@pytest.mark.parametrize("command", ["SUB a b", "PUB a", "NOP", "BOGUS", "AUTH"])
def test_required_tls_refuses_plain_commands(required, connect, command):
    conn = connect(required)
    conn.send(command.encode() + b"\n")
    conn.expect_fatal(f"E_INVALID cannot {command.split()[0]} in current state (TLS required)")


def test_required_tls_allows_identify_then_wants_the_upgrade(required, connect):
    conn = connect(required)
    conn.negotiate()
    conn.send(b"PUB t\n")
    conn.expect_fatal("E_INVALID cannot PUB in current state (TLS required)")
    conn = connect(required)
    conn.negotiate(tls_v1=True)
    conn.check_alive()


def test_required_tls_closes_plain_http(required):
    for path in ("/ping", "/stats", "/nothing"):
        reply = required.get(path)
        assert reply.status == 403
        assert reply.json() == {"message": "TLS_REQUIRED", "https_port": required.https_port}
    reply = required.post("/pub", b"x", topic="t")
    assert (reply.status, reply.message) == (403, "TLS_REQUIRED")


def test_https_serves_the_api(tls_node, certs, topic):
    tls = certs.verifying()
    assert tls_node.http("GET", "/ping", tls=tls).body == b"OK"
    assert tls_node.http("POST", "/pub", b"x", tls=tls, topic=topic).body == b"OK"
    assert tls_node.topic(topic)["depth"] == 1


def test_required_for_tcp_only(make_node, certs):
    node = make_node(*certs.server_flags("-tls-required=tcp-https"))
    assert node.post("/pub", b"x", topic="t").body == b"OK"
    with Conn(node) as conn:
        conn.send(b"PUB t\n")
        conn.expect_fatal("E_INVALID cannot PUB in current state (TLS required)")


def test_errors_arrive_inside_tls(tls_node, connect):
    conn = connect(tls_node)
    conn.negotiate(tls_v1=True)
    conn.send(b"BOGUS\n")
    conn.expect_fatal("E_INVALID invalid command BOGUS")


def test_heartbeats_inside_tls(tls_node, connect):
    conn = connect(tls_node)
    conn.negotiate(tls_v1=True, snappy=True, heartbeat_interval=1000)
    for _ in range(2):
        assert conn.read_raw(3) == Frame(RESPONSE, b"_heartbeat_")
        conn.nop()
    conn.check_alive()


def test_mixed_connections_on_one_channel(tls_node, connect, topic):
    kinds = [{}, {"snappy": True}, {"deflate": True}, {"tls_v1": True}, {"tls_v1": True, "snappy": True}]
    conns = []
    for fields in kinds:
        conn = connect(tls_node)
        conn.negotiate(output_buffer_timeout=25, **fields)
        conn.sub(topic, "ch").rdy(20)
        conns.append(conn)
    for n, conn in enumerate(conns):
        conn.mpub(topic, [b"%d/%d" % (n, k) for k in range(20)])
    got = [m.body for conn in conns for m in conn.drain(0.4)]
    assert sorted(got) == sorted(b"%d/%d" % (n, k) for n in range(5) for k in range(20))


def test_no_https_without_a_certificate(make_node):
    node = make_node()
    with pytest.raises(OSError):
        socket.create_connection((LOOPBACK, node.https_port), 1).close()


def test_whole_api_over_https(tls_node, certs, topic):
    tls = certs.verifying()

    def call(method, path, **params):
        return tls_node.http(method, path, b"body" if method == "POST" else None, tls=tls, **params)

    assert call("POST", "/topic/create", topic=topic).status == 200
    assert call("POST", "/channel/create", topic=topic, channel="ch").status == 200
    assert call("POST", "/mpub", topic=topic).status == 200
    tls_node.wait_channel(topic, "ch", depth=1)
    assert call("GET", "/stats", format="json").json()["health"] == "OK"
    assert call("POST", "/topic/delete", topic=topic).status == 200
    assert call("GET", "/nothing").message == "NOT_FOUND"


class TestClientCertificates:
    @pytest.fixture(params=["require", "require-verify"])
    def policy(self, request):
        return request.param

    @pytest.fixture
    def guarded(self, certs, policy):
        return SHARED.get(
            "tls-" + policy,
            *certs.server_flags("-tls-client-auth-policy=" + policy, "-tls-root-ca-file=" + certs.ca[0]),
        )

    @pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
    def test_without_certificate(self, guarded, connect, version):
        context = insecure_tls()
        context.minimum_version = context.maximum_version = version
        conn = connect(guarded)
        begin(conn)
        assert handshake_refused(conn, context)

    def test_unknown_certificate(self, guarded, policy, connect, certs):
        conn = connect(guarded)
        begin(conn)
        if policy == "require-verify":
            assert handshake_refused(conn, insecure_tls(*certs.stranger))
        else:
            conn.start_tls(insecure_tls(*certs.stranger))
            conn.expect_ok()

    def test_signed_certificate(self, guarded, connect, certs):
        conn = connect(guarded)
        begin(conn)
        conn.start_tls(certs.verifying(certs.client))
        conn.expect_ok()
        conn.check_alive()

    def test_policy_implies_required(self, guarded, connect):
        assert guarded.get("/ping").status == 403
        conn = connect(guarded)
        conn.send(b"PUB t\n")
        conn.expect_fatal("E_INVALID cannot PUB in current state (TLS required)")

    def test_https_wants_the_certificate_too(self, guarded, certs):
        assert guarded.http("GET", "/ping", tls=insecure_tls(*certs.client)).body == b"OK"
        with pytest.raises(OSError):
            guarded.http("GET", "/ping", tls=insecure_tls())
