"""Transport: magic, command grammar, frame layout, order of answers."""

import random
import re
import socket
import struct
import time

import pytest
from harness import ERROR, LOOPBACK, MESSAGE, RESPONSE, Conn, Frame, Timeout, frame_bytes, sized, unique


@pytest.mark.parametrize("magic", [b"  V1", b"  V3", b"V2  ", b"GET ", b"  v2", b"\0\0\0\0"])
def test_bad_magic(node, magic):
    with socket.create_connection(node.tcp_address, 5) as sock:
        sock.sendall(magic)
        got = b""
        while part := sock.recv(100):
            got += part
    assert got == frame_bytes(ERROR, b"E_BAD_PROTOCOL")


def test_magic_in_single_bytes(node, connect):
    conn = connect(node, magic=None)
    for byte in b"  V2":
        conn.send(bytes([byte]))
        time.sleep(0.01)
    conn.check_alive()


def test_close_during_magic_is_harmless(node, connect):
    for length in range(4):
        sock = socket.create_connection(node.tcp_address, 5)
        sock.sendall(b"  V2"[:length])
        sock.close()
    connect(node).check_alive()


def test_silent_connection_disturbs_nobody(node, connect):
    silent = connect(node, magic=None)
    connect(node).check_alive()
    with pytest.raises(Timeout):
        silent.read_raw(0.5)
    silent.send(b"  V2")
    silent.check_alive()


def test_commands_work_without_identify(node, connect, topic):
    conn = connect(node)
    conn.sub(topic, "ch").rdy(1).pub(topic, b"no identify")
    assert conn.read_message().body == b"no identify"


def test_response_frame_bytes(node, connect, topic):
    sock = connect(node).sock
    sock.sendall(b"PUB %s\n" % topic.encode() + sized(b"x"))
    got = b""
    while len(got) < 10:
        got += sock.recv(100)
    assert got == b"\x00\x00\x00\x06\x00\x00\x00\x00OK"


def test_message_frame_layout(node, connect, topic):
    body = bytes(range(256))
    before = time.time_ns()
    connect(node).pub(topic, body)
    after = time.time_ns()
    conn = connect(node)
    conn.sub(topic, "ch").rdy(1)
    frame = conn.read_frame()
    assert frame.type == MESSAGE and len(frame.data) == 26 + 256
    timestamp, attempts = struct.unpack(">qH", frame.data[:10])
    assert before - 5_000_000 <= timestamp <= after + 5_000_000
    assert attempts == 1
    assert re.fullmatch(rb"[0-9a-f]{16}", frame.data[10:26])
    assert frame.data[26:] == body


def test_message_ids_are_unique_and_rise_within_a_topic(node, connect, consume, topic):
    producer = connect(node)
    for n in range(50):
        producer.pub(topic, str(n))
    producer.mpub(topic, range(50, 100))
    got = consume(node, topic, "ch", 100).read_messages(100)
    by_body = [m.id for m in sorted(got, key=lambda m: int(m.body))]
    assert len(set(by_body)) == 100
    assert by_body == sorted(by_body)


def test_crlf_line_ends(node, connect, topic):
    conn = connect(node)
    conn.send(b"SUB %s ch\r\n" % topic.encode())
    conn.expect_ok()
    conn.send(b"RDY 1\r\nPUB %s\r\n" % topic.encode() + sized(b"crlf"))
    conn.expect_ok()
    msg = conn.read_message()
    assert msg.body == b"crlf"
    conn.send(b"FIN %s\r\n" % msg.id)
    node.wait_channel(topic, "ch", in_flight_count=0, depth=0)


def test_commands_in_single_bytes(node, connect, topic):
    conn = connect(node)
    stream = (
        b"IDENTIFY\n"
        + sized(b'{"client_id":"drip"}')
        + b"SUB %s ch\nRDY 1\nPUB %s\n" % (topic.encode(), topic.encode())
        + sized(b"drop by drop")
    )
    for at in range(len(stream)):
        conn.send(stream[at : at + 1])
        time.sleep(0.0005)
    for _ in range(3):
        conn.expect_ok()
    assert conn.read_message().body == b"drop by drop"


def test_pipelined_publishes_in_one_segment(node, connect, consume, topic):
    conn = connect(node)
    conn.send(b"".join(b"PUB %s\n" % topic.encode() + sized(b"%d" % n) for n in range(100)))
    for _ in range(100):
        conn.expect_ok()
    conn.expect_silence(0.1)
    got = consume(node, topic, "ch", 100).read_messages(100)
    assert {int(m.body) for m in got} == set(range(100))


def test_pipelined_sub_rdy_without_waiting(node, connect, topic):
    connect(node).pub(topic, b"first")
    conn = connect(node, magic=None)
    conn.send(b"  V2IDENTIFY\n" + sized(b"{}") + b"SUB %s ch\nRDY 1\n" % topic.encode())
    assert conn.read_frame() == Frame(RESPONSE, b"OK")
    assert conn.read_frame() == Frame(RESPONSE, b"OK")
    assert conn.read_message().body == b"first"


def test_answers_keep_command_order(node, connect, topic):
    conn = connect(node)
    conn.sub(topic, "ch")
    conn.send(
        b"PUB %s\n" % unique("x").encode()
        + sized(b"a")
        + b"FIN 0123456789abcdef\n"
        + b"PUB %s\n" % unique("x").encode()
        + sized(b"b")
        + b"TOUCH 0123456789abcdef\n"
        + b"NOP\n"
        + b"REQ 0123456789abcdef 0\n"
        + b"CLS\n"
    )
    kinds = [conn.read_frame() for _ in range(6)]
    assert [f.data.split(b" ")[0] for f in kinds] == [
        b"OK",
        b"E_FIN_FAILED",
        b"OK",
        b"E_TOUCH_FAILED",
        b"E_REQ_FAILED",
        b"CLOSE_WAIT",
    ]
    assert [f.type for f in kinds] == [RESPONSE, ERROR, RESPONSE, ERROR, ERROR, RESPONSE]


def test_nop_has_no_answer(node, connect):
    conn = connect(node)
    for _ in range(5):
        conn.nop()
    conn.expect_silence(0.2)
    conn.check_alive()


@pytest.mark.parametrize(
    "line, name",
    [
        (b"BOGUS", b"BOGUS"),
        (b"nop", b"nop"),
        (b"Pub t", b"Pub"),
        (b"BOGUS a b c", b"BOGUS"),
        (b"", b""),
        (b" NOP", b""),
        (b"PING", b"PING"),
        (b"NOP\t", b"NOP\t"),
    ],
    ids=["unknown", "lower case", "mixed case", "params", "empty", "leading space", "PING", "tab"],
)
def test_unknown_command(node, connect, line, name):
    conn = connect(node)
    conn.send(line + b"\n")
    conn.expect_fatal(b"E_INVALID invalid command " + name)


def test_bare_newlines_do_not_hurt_the_server(node, connect):
    conn = connect(node)
    conn.send(b"\n\n")
    conn.expect_error_prefix("E_INVALID")
    connect(node).check_alive()


@pytest.mark.parametrize("command", ["PUB", "SUB", "RDY", "NOP", "CLS", "FIN"])
def test_extra_parameters_are_ignored(node, connect, topic, command):
    conn = connect(node)
    if command == "PUB":
        conn.cmd("PUB", topic, "extra", "more", body=b"x")
        conn.expect_ok()
        return
    conn.cmd("SUB", topic, "ch", *(["extra"] if command == "SUB" else []))
    conn.expect_ok()
    if command == "RDY":
        conn.cmd("RDY", 1, 0)
    elif command == "NOP":
        conn.cmd("NOP", "a", "b")
    elif command == "CLS":
        conn.cmd("CLS", "now")
        conn.expect("CLOSE_WAIT")
        return
    else:
        conn.rdy(1)
    conn.pub(topic, b"x")
    if command == "NOP":
        return
    msg = conn.read_message()
    conn.cmd("FIN", msg.id, "extra")
    conn.expect_silence(0.1)
    node.wait_channel(topic, "ch", in_flight_count=0, depth=0)


def test_double_space_is_an_empty_parameter(node, connect, topic):
    conn = connect(node)
    conn.send(b"SUB  %s ch\n" % topic.encode())
    conn.expect_fatal('E_BAD_TOPIC SUB topic name "" is not valid')


def test_longest_line(node, connect):
    conn = connect(node)
    conn.send(b"NOP " + b"x" * (16383 - 4) + b"\n")
    conn.check_alive()


@pytest.mark.either("closing without or with an error frame")
def test_endless_line_is_cut_off(node, connect):
    conn = connect(node)
    conn.send(b"NOP " + b"x" * 300_000)
    for frame in conn.expect_closed(frames=True):
        assert frame.type == ERROR
    connect(node).check_alive()


def test_fatal_error_spares_other_connections(node, connect, topic):
    other = connect(node)
    other.sub(topic, "ch")
    conn = connect(node)
    conn.send(b"BOGUS\n")
    conn.expect_fatal("E_INVALID invalid command BOGUS")
    other.rdy(1).pub(topic, b"x")
    assert other.read_message().body == b"x"


def test_commands_after_a_fatal_error_are_not_run(node, connect, topic):
    conn = connect(node)
    conn.send(b"BOGUS\nPUB %s\n" % topic.encode() + sized(b"never"))
    frames = conn.expect_closed(frames=True)
    assert [f.type for f in frames] in ([ERROR], [])
    assert node.topic(topic) is None


def test_connection_reset_is_harmless(node, connect, topic):
    conn = Conn(node)
    conn.sub(topic, "ch").rdy(10).pub(topic, b"x")
    conn.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    conn.close()
    node.wait_channel(topic, "ch", client_count=0)
    connect(node).check_alive()


def test_small_frames_are_not_delayed(node, connect, topic):
    """40 round trips; with Nagle's algorithm against delayed ACKs they would take 1.6 s."""
    conn = connect(node)
    start = time.monotonic()
    for _ in range(40):
        conn.pub(topic, b"x")
    assert time.monotonic() - start < 1.0


def test_many_idle_connections(node, topic):
    conns = [Conn(node) for _ in range(200)]
    try:
        for conn in conns:
            conn.nop()
        conns[-1].pub(topic, b"x")
        conns[0].check_alive()
    finally:
        for conn in conns:
            conn.close()


def test_listens_on_the_given_address_only(node):
    with pytest.raises(OSError):
        socket.create_connection(("127.0.0.2", node.tcp_port), 2)
    assert socket.create_connection((LOOPBACK, node.tcp_port), 2).close() is None


def test_body_that_looks_like_commands(node, connect, consume, topic):
    body = b"x\nPUB %s\n\0\0\0\1yFIN 0123456789abcdef\nCLS\n\n" % topic.encode()
    conn = connect(node)
    conn.pub(topic, body).mpub(topic, [body, body])
    conn.expect_silence(0.2)
    assert [m.body for m in consume(node, topic, "ch", 5).read_messages(3)] == [body] * 3


@pytest.mark.parametrize("line", [b"NOP ", b"NOP  ", b"NOP \r"])
def test_trailing_spaces_are_empty_parameters(node, connect, line):
    conn = connect(node)
    conn.send(line + b"\n")
    conn.check_alive()


def test_empty_channel_parameter(node, connect, topic):
    conn = connect(node)
    conn.send(b"SUB %s  ch\n" % topic.encode())
    conn.expect_fatal('E_BAD_CHANNEL SUB channel name "" is not valid')


def test_long_unknown_command_is_named_in_full(node, connect):
    name = b"X" * 5000
    conn = connect(node)
    conn.send(name + b" a b\n")
    conn.expect_fatal(b"E_INVALID invalid command " + name)


def test_random_bytes(node, connect):
    rng = random.Random(11)
    for _ in range(40):
        conn = Conn(node)
        conn.send(rng.randbytes(rng.randrange(1, 400)) + b"\n")
        conn.half_close()
        for frame in conn.expect_closed(frames=True):
            assert frame.type in (ERROR, RESPONSE)
        conn.close()
    connect(node).check_alive()


def test_big_size_words_do_not_allocate_or_hang(node, connect):
    for command in (b"IDENTIFY\n", b"AUTH\n", b"PUB t\n", b"MPUB t\n", b"DPUB t 0\n"):
        conn = connect(node)
        conn.send(command + struct.pack(">I", 0x7FFFFFFF))
        assert conn.read_frame().type == ERROR
        conn.expect_closed()
