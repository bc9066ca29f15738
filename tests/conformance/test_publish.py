"""PUB, MPUB and DPUB: success, every error, limits."""

import struct
import time

import pytest
from harness import MAX_BODY, MAX_MSG, mpub_body, sized, unique

GOOD_NAMES = ["a", "Z", "0", "a.b-c_d", "x" * 64, "name#ephemeral", "y" * 54 + "#ephemeral", ".", "-"]
BAD_NAMES = [
    "",
    "x" * 65,
    "a$b",
    "a:b",
    "a/b",
    "a*",
    "h\u00e9",
    "#ephemeral",
    "a#Ephemeral",
    "a#",
    "a#ephemera",
    "a#ephemeral#ephemeral",
    "a#ephemeralx",
    "y" * 55 + "#ephemeral",
]


def go_quoted(name):
    return f'"{name}"'


# --- PUB


def test_pub_delivers_the_body(node, connect, consume, topic):
    connect(node).pub(topic, b"one\ntwo\0three\xff")
    assert consume(node, topic, "ch").read_message().body == b"one\ntwo\0three\xff"


def test_pub_creates_the_topic(node, connect, topic):
    connect(node).pub(topic, b"x")
    entry = node.wait_topic(topic, depth=1)
    assert entry["message_count"] == 1 and entry["channels"] == []


@pytest.mark.parametrize("name", GOOD_NAMES)
def test_good_topic_names(node, connect, name):
    connect(node).pub(name, b"x")
    assert node.topic(name)["topic_name"] == name
    node.must("/topic/delete", topic=name)


@pytest.mark.parametrize("name", BAD_NAMES, ids=lambda n: n[:20] or "empty")
def test_bad_topic_names(node, connect, name):
    conn = connect(node)
    conn.cmd("PUB", name)
    conn.expect_fatal(f"E_BAD_TOPIC PUB topic name {go_quoted(name)} is not valid")


@pytest.mark.parametrize(
    "command, text",
    [
        ("PUB", "E_INVALID PUB insufficient number of parameters"),
        ("MPUB", "E_INVALID MPUB insufficient number of parameters"),
        ("DPUB", "E_INVALID DPUB insufficient number of parameters"),
        ("DPUB sometopic", "E_INVALID DPUB insufficient number of parameters"),
    ],
)
def test_missing_parameters(node, connect, command, text):
    conn = connect(node)
    conn.send(command.encode() + b"\n")
    conn.expect_fatal(text)


@pytest.mark.parametrize(
    "command, size, text",
    [
        ("PUB %s", 0, "E_BAD_MESSAGE PUB invalid message body size 0"),
        ("PUB %s", -1, "E_BAD_MESSAGE PUB invalid message body size -1"),
        ("PUB %s", -(2**31), "E_BAD_MESSAGE PUB invalid message body size -2147483648"),
        ("PUB %s", MAX_MSG + 1, "E_BAD_MESSAGE PUB message too big 1048577 > 1048576"),
        ("PUB %s", 2**31 - 1, "E_BAD_MESSAGE PUB message too big 2147483647 > 1048576"),
        ("DPUB %s 0", 0, "E_BAD_MESSAGE DPUB invalid message body size 0"),
        ("DPUB %s 0", -1, "E_BAD_MESSAGE DPUB invalid message body size -1"),
        ("DPUB %s 0", MAX_MSG + 1, "E_BAD_MESSAGE DPUB message too big 1048577 > 1048576"),
        ("MPUB %s", 0, "E_BAD_BODY MPUB invalid body size 0"),
        ("MPUB %s", -1, "E_BAD_BODY MPUB invalid body size -1"),
        ("MPUB %s", MAX_BODY + 1, "E_BAD_BODY MPUB body too big 5242881 > 5242880"),
    ],
)
def test_declared_sizes(node, connect, topic, command, size, text):
    conn = connect(node)
    conn.send((command % topic).encode() + b"\n" + struct.pack(">i", size))
    conn.expect_fatal(text)
    entry = node.topic(topic)
    assert entry is None or entry["message_count"] == 0


def test_largest_message(node, connect, consume, topic):
    body = bytes(range(256)) * (MAX_MSG // 256)
    connect(node).pub(topic, body)
    assert consume(node, topic, "ch").read_message().body == body


def test_limits_follow_the_flags(small, connect, topic):
    conn = connect(small)
    conn.pub(topic, b"x" * 100)
    conn.mpub(topic, [b"x" * 100] * 9)
    conn.send(b"PUB %s\n\0\0\0\x65" % topic.encode())
    conn.expect_fatal("E_BAD_MESSAGE PUB message too big 101 > 100")


@pytest.mark.parametrize(
    "tail, text", [(b"\0\0", "failed to read message body size"), (b"\0\0\0\5abc", "failed to read message body")]
)
@pytest.mark.parametrize("command", ["PUB %s", "DPUB %s 10"])
def test_truncated_publish(node, connect, topic, command, tail, text):
    conn = connect(node)
    conn.send((command % topic).encode() + b"\n" + tail)
    conn.half_close()
    conn.expect_fatal(f"E_BAD_MESSAGE {command.split()[0]} {text}")
    assert node.topic(topic) is None


def test_publisher_that_goes_away_mid_body_publishes_nothing(node, connect, topic):
    conn = connect(node)
    conn.pub(topic, b"whole")
    conn.send(b"PUB %s\n" % topic.encode() + struct.pack(">i", 1000) + b"x" * 500)
    conn.close()
    time.sleep(0.1)
    assert node.topic(topic)["message_count"] == 1


def test_consumer_may_publish(node, connect, topic):
    conn = connect(node)
    conn.sub(topic, "ch")
    conn.pub(topic, b"a").mpub(topic, [b"b", b"c"]).dpub(topic, 0, b"d")
    conn.rdy(10)
    assert sorted(m.body for m in conn.read_messages(4)) == [b"a", b"b", b"c", b"d"]


def test_topic_names_are_case_sensitive(node, connect, consume, topic):
    producer = connect(node)
    producer.pub(topic + "x", b"lower").pub(topic + "X", b"upper")
    assert consume(node, topic + "x", "ch").read_message().body == b"lower"
    assert consume(node, topic + "X", "ch").read_message().body == b"upper"


def test_topic_and_channel_may_share_a_name(node, connect, consume, topic):
    connect(node).pub(topic, b"x")
    assert consume(node, topic, topic).read_message().body == b"x"


def test_message_size_flag_can_be_raised(make_node, connect, consume):
    node = make_node("-max-msg-size=3000000", "-max-body-size=9000000")
    body = bytes(3_000_000)
    connect(node).mpub("t", [body, body])
    assert [len(m.body) for m in consume(node, "t", "ch").read_messages(2)] == [3_000_000] * 2
    conn = connect(node)
    conn.send(b"PUB t\n" + struct.pack(">i", 3_000_001))
    conn.expect_fatal("E_BAD_MESSAGE PUB message too big 3000001 > 3000000")


def test_byte_counter(node, connect, topic):
    conn = connect(node)
    conn.pub(topic, b"12345").mpub(topic, [b"1", b"22"]).dpub(topic, 0, b"4444")
    node.must("/pub", b"333", topic=topic)
    entry = node.topic(topic)
    assert (entry["message_count"], entry["message_bytes"]) == (5, 15)


# --- MPUB


@pytest.mark.parametrize("count", [1, 2, 1000])
def test_mpub(node, connect, consume, topic, count):
    connect(node).mpub(topic, [f"message {n}" for n in range(count)])
    got = consume(node, topic, "ch", 500).read_messages(count)
    assert sorted(m.body for m in got) == sorted(b"message %d" % n for n in range(count))


def test_mpub_has_one_answer(node, connect, topic):
    conn = connect(node)
    conn.mpub(topic, [b"a", b"b", b"c"])
    conn.expect_silence(0.2)
    assert node.topic(topic)["message_count"] == 3


@pytest.mark.either("the reference says the code twice; once is the clean form")
@pytest.mark.parametrize("name", ["", "a$b", "x" * 65])
def test_mpub_bad_topic(node, connect, name):
    conn = connect(node)
    conn.cmd("MPUB", name)
    text = f"E_BAD_TOPIC MPUB topic name {go_quoted(name)} is not valid"
    conn.expect_fatal([text, "E_BAD_TOPIC " + text])


@pytest.mark.parametrize("count", [0, -1, (MAX_BODY - 4) // 5 + 1])
def test_mpub_bad_count(node, connect, topic, count):
    conn = connect(node)
    conn.cmd("MPUB", topic, body=struct.pack(">i", count))
    conn.expect_fatal(f"E_BAD_BODY MPUB invalid message count {count}")


@pytest.mark.parametrize(
    "sizes, text",
    [
        ([0], "E_BAD_MESSAGE MPUB invalid message(0) body size 0"),
        ([1, 0], "E_BAD_MESSAGE MPUB invalid message(1) body size 0"),
        ([1, 1, -5], "E_BAD_MESSAGE MPUB invalid message(2) body size -5"),
        ([1, MAX_MSG + 1], "E_BAD_MESSAGE MPUB message too big 1048577 > 1048576"),
    ],
)
def test_mpub_bad_message_queues_nothing(node, connect, topic, sizes, text):
    body = struct.pack(">i", len(sizes)) + b"".join(
        struct.pack(">i", size) + (b"x" if size == 1 else b"") for size in sizes
    )
    conn = connect(node)
    conn.cmd("MPUB", topic, body=body)
    conn.expect_fatal(text)
    entry = node.topic(topic)
    assert entry is None or (entry["depth"], entry["message_count"]) == (0, 0)


@pytest.mark.parametrize(
    "tail, text",
    [
        (b"\0\0", "E_BAD_BODY MPUB failed to read body size"),
        (struct.pack(">i", 100) + b"\0\0", "E_BAD_BODY MPUB failed to read message count"),
        (struct.pack(">iii", 100, 2, 1) + b"x\0", "E_BAD_MESSAGE MPUB failed to read message(1) body size"),
        (struct.pack(">iii", 100, 1, 9) + b"abc", "E_BAD_MESSAGE MPUB failed to read message body"),
    ],
    ids=["size", "count", "message size", "message"],
)
def test_truncated_mpub(node, connect, topic, tail, text):
    conn = connect(node)
    conn.send(b"MPUB %s\n" % topic.encode() + tail)
    conn.half_close()
    conn.expect_fatal(text)
    entry = node.topic(topic)
    assert entry is None or entry["message_count"] == 0


def test_mpub_body_limit(small, connect, topic):
    conn = connect(small)
    bodies = [b"x" * 95] * 10
    assert len(mpub_body(bodies)) == 994
    conn.mpub(topic, bodies)
    conn.send(b"MPUB %s\n" % topic.encode() + struct.pack(">i", 1001))
    conn.expect_fatal("E_BAD_BODY MPUB body too big 1001 > 1000")


def test_mpub_message_limit(small, connect, topic):
    conn = connect(small)
    conn.send(b"MPUB %s\n" % topic.encode() + sized(struct.pack(">ii", 1, 101)))
    conn.expect_fatal("E_BAD_MESSAGE MPUB message too big 101 > 100")


def test_mpub_of_many_small_messages(node, connect, consume, topic):
    connect(node).mpub(topic, range(20_000))
    assert node.topic(topic)["message_count"] == 20_000
    got = consume(node, topic, "ch", 2500).read_messages(20_000, timeout=20)
    assert {int(m.body) for m in got} == set(range(20_000))


# --- DPUB


def test_dpub_waits(warm, connect, consume):
    node, topic, channel = warm
    conn = consume(node, topic, channel)
    start = time.monotonic()
    connect(node).dpub(topic, 600, b"later")
    node.wait_channel(topic, channel, deferred_count=1, depth=0, in_flight_count=0)
    msg = conn.read_message(4)
    assert 0.55 <= time.monotonic() - start <= 1.6
    assert (msg.body, msg.attempts) == (b"later", 1)


def test_dpub_without_delay_is_a_publish(node, connect, consume, topic):
    conn = consume(node, topic, "ch")
    connect(node).dpub(topic, 0, b"now")
    assert conn.read_message(2).body == b"now"


def test_dpub_empty_delay_is_zero(node, connect, consume, topic):
    conn = consume(node, topic, "ch")
    producer = connect(node)
    producer.send(b"DPUB %s \n" % topic.encode() + sized(b"now"))
    producer.expect_ok()
    assert conn.read_message(2).body == b"now"


def test_dpub_longest_delay(node, connect, topic):
    node.create(topic, "ch")
    connect(node).dpub(topic, 3600000, b"x")
    node.wait_channel(topic, "ch", deferred_count=1)


@pytest.mark.parametrize(
    "delay, text",
    [
        ("-1", "could not parse timeout -1"),
        ("abc", "could not parse timeout abc"),
        ("1.5", "could not parse timeout 1.5"),
        ("10ms", "could not parse timeout 10ms"),
        ("+5", "could not parse timeout +5"),
        ("3600001", "timeout 3600001 out of range 0-3600000"),
        ("99999999999", "timeout 99999999999 out of range 0-3600000"),
    ],
)
def test_dpub_bad_delay(node, connect, topic, delay, text):
    conn = connect(node)
    conn.cmd("DPUB", topic, delay)
    conn.expect_fatal("E_INVALID DPUB " + text)


def test_dpub_limit_follows_the_flag(small, connect, topic):
    conn = connect(small)
    conn.dpub(topic, 60000, b"x")
    conn.cmd("DPUB", topic, 60001)
    conn.expect_fatal("E_INVALID DPUB timeout 60001 out of range 0-60000")


def test_dpub_bad_topic(node, connect):
    conn = connect(node)
    conn.cmd("DPUB", "a$b", 10)
    conn.expect_fatal('E_BAD_TOPIC DPUB topic name "a$b" is not valid')


def test_publishers_are_counted(node, connect, topic):
    conn = connect(node)
    name = unique("producer")
    conn.identify(client_id=name)
    conn.pub(topic, b"a").mpub(topic, [b"b", b"c"])
    (producer,) = [p for p in node.stats(topic=topic)["producers"] or [] if p["client_id"] == name]
    assert producer["pub_counts"] == [{"topic": topic, "count": 3}]
    assert producer["state"] == 0


def test_shorter_delay_comes_first(warm, connect, consume):
    node, topic, channel = warm
    conn = consume(node, topic, channel, 10)
    producer = connect(node)
    for delay in (1500, 300, 900):
        producer.dpub(topic, delay, str(delay))
    assert [m.body for m in conn.read_messages(3)] == [b"300", b"900", b"1500"]
