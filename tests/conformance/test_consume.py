"""Consumer commands: SUB, RDY, FIN, REQ, TOUCH, CLS and their errors."""

import time

import pytest
from harness import Conn, sized, unique

NO_ID = "0123456789abcdef"
FATAL_IN_INIT = ["RDY", "FIN", "REQ", "TOUCH", "CLS"]


@pytest.fixture
def held(node, connect, consume, topic):
    """(connection, message in flight on it)"""
    connect(node).pub(topic, b"held")
    conn = consume(node, topic, "ch")
    return conn, conn.read_message()


# --- SUB


def test_sub_creates_topic_and_channel(node, connect, topic):
    connect(node).sub(topic, "ch")
    chan = node.channel(topic, "ch")
    assert chan["client_count"] == 1 and chan["clients"][0]["state"] == 3


def test_nothing_is_delivered_before_rdy(node, connect, topic):
    connect(node).pub(topic, b"x")
    connect(node).sub(topic, "ch").expect_silence(0.4)
    node.wait_channel(topic, "ch", depth=1, in_flight_count=0)


@pytest.mark.parametrize("words", [[], ["topic"]])
def test_sub_missing_parameters(node, connect, words):
    conn = connect(node)
    conn.cmd("SUB", *words)
    conn.expect_fatal("E_INVALID SUB insufficient number of parameters")


@pytest.mark.parametrize("name", ["", "a$b", "x" * 65, "#ephemeral", "a:b"])
def test_sub_bad_topic(node, connect, name):
    conn = connect(node)
    conn.cmd("SUB", name, "ch")
    conn.expect_fatal(f'E_BAD_TOPIC SUB topic name "{name}" is not valid')


@pytest.mark.parametrize("name", ["", "a$b", "x" * 65, "#ephemeral", "a:b", "y" * 55 + "#ephemeral"])
def test_sub_bad_channel(node, connect, topic, name):
    conn = connect(node)
    conn.cmd("SUB", topic, name)
    conn.expect_fatal(f'E_BAD_CHANNEL SUB channel name "{name}" is not valid')
    assert node.topic(topic) is None


@pytest.mark.parametrize("name", ["a", "A.b-c_9", "x" * 64, "y" * 54 + "#ephemeral"])
def test_sub_good_channel(node, connect, topic, name):
    connect(node).sub(topic, name)
    assert node.channel(topic, name)["client_count"] == 1


def test_second_sub(node, connect, topic):
    conn = connect(node)
    conn.sub(topic, "ch")
    conn.cmd("SUB", topic, "other")
    conn.expect_fatal("E_INVALID cannot SUB in current state")
    assert node.channel(topic, "other") is None


def test_consumer_limit(small, connect, topic):
    first, second = connect(small).sub(topic, "ch"), connect(small).sub(topic, "ch")
    third = connect(small)
    third.cmd("SUB", topic, "ch")
    third.expect_fatal(f"E_SUB_FAILED SUB failed consumers for {topic}:ch exceeds limit of 2")
    connect(small).sub(topic, "other")
    first.close()
    small.wait_channel(topic, "ch", client_count=1)
    connect(small).sub(topic, "ch")
    second.check_alive()


@pytest.mark.parametrize(
    "words, text",
    [
        (["SUB", "a$b", "c$d"], 'E_BAD_TOPIC SUB topic name "a$b" is not valid'),
        (["SUB", "a", "c$d"], 'E_BAD_CHANNEL SUB channel name "c$d" is not valid'),
        (["SUB", "a"], "E_INVALID SUB insufficient number of parameters"),
    ],
)
def test_sub_checks(node, connect, words, text):
    conn = connect(node)
    conn.cmd(*words)
    conn.expect_fatal(text)


# --- commands in the wrong state


@pytest.mark.parametrize("command", FATAL_IN_INIT)
def test_needs_a_subscription(node, connect, command):
    conn = connect(node)
    conn.cmd(*{"RDY": ["RDY", 1], "REQ": ["REQ", NO_ID, 0], "CLS": ["CLS"]}.get(command, [command, NO_ID]))
    conn.expect_fatal(f"E_INVALID cannot {command} in current state")


@pytest.mark.parametrize("command", FATAL_IN_INIT[:4])
def test_state_is_checked_before_parameters(node, connect, command):
    conn = connect(node)
    conn.cmd(command)
    conn.expect_fatal(f"E_INVALID cannot {command} in current state")


# --- RDY


@pytest.mark.parametrize("count", [0, 1, 2500])
def test_rdy_range(node, connect, topic, count):
    conn = connect(node)
    conn.sub(topic, "ch").rdy(count).check_alive()
    assert node.channel(topic, "ch")["clients"][0]["ready_count"] == count


def test_rdy_without_a_count_is_one(node, connect, topic):
    conn = connect(node)
    conn.sub(topic, "ch")
    conn.cmd("RDY")
    conn.check_alive()
    assert node.channel(topic, "ch")["clients"][0]["ready_count"] == 1


@pytest.mark.parametrize(
    "count, text",
    [
        ("-1", "could not parse count -1"),
        ("abc", "could not parse count abc"),
        ("1.0", "could not parse count 1.0"),
        ("0x1", "could not parse count 0x1"),
        ("2501", "count 2501 out of range 0-2500"),
        ("99999999999", "count 99999999999 out of range 0-2500"),
    ],
)
def test_rdy_bad_count(node, connect, topic, count, text):
    conn = connect(node)
    conn.sub(topic, "ch")
    conn.cmd("RDY", count)
    conn.expect_fatal("E_INVALID RDY " + text)


def test_rdy_limit_follows_the_flag(small, connect, topic):
    conn = connect(small)
    conn.sub(topic, "ch").rdy(50).check_alive()
    conn.rdy(51)
    conn.expect_fatal("E_INVALID RDY count 51 out of range 0-50")


# --- FIN, REQ, TOUCH


@pytest.mark.parametrize("words", [["FIN"], ["REQ"], ["REQ", NO_ID], ["TOUCH"]])
def test_missing_id(node, connect, topic, words):
    conn = connect(node)
    conn.sub(topic, "ch")
    conn.cmd(*words)
    conn.expect_fatal(f"E_INVALID {words[0]} insufficient number of params")


@pytest.mark.parametrize("command", ["FIN %s", "REQ %s 0", "TOUCH %s"])
@pytest.mark.parametrize("bad", ["", "0123456789abcde", "0123456789abcdef0"])
def test_id_of_wrong_length(node, connect, topic, command, bad):
    conn = connect(node)
    conn.sub(topic, "ch")
    conn.send((command % bad).encode() + b"\n")
    conn.expect_fatal("E_INVALID invalid message ID")


@pytest.mark.parametrize("timeout", ["-1", "abc", "1s", "1.5"])
def test_req_bad_timeout(held, timeout):
    conn, msg = held
    conn.cmd("REQ", msg.id, timeout)
    conn.expect_fatal("E_INVALID REQ could not parse timeout " + timeout)


@pytest.mark.parametrize("command", ["FIN", "REQ", "TOUCH"])
def test_unknown_id_is_not_fatal(held, command):
    conn, msg = held
    conn.cmd(command, NO_ID, *([0] if command == "REQ" else []))
    conn.expect_error(f"E_{command}_FAILED {command} {NO_ID} failed ID not in flight")
    conn.check_alive()


@pytest.mark.parametrize("command", ["FIN", "REQ", "TOUCH"])
def test_finished_message_is_gone(node, topic, held, command):
    conn, msg = held
    conn.fin(msg.id)
    conn.cmd(command, msg.id, *([0] if command == "REQ" else []))
    conn.expect_error(f"E_{command}_FAILED {command} {msg.id.decode()} failed ID not in flight")
    conn.check_alive()
    chan = node.channel(topic, "ch")
    assert (chan["depth"], chan["in_flight_count"], chan["requeue_count"]) == (0, 0, 0)
    assert chan["clients"][0]["finish_count"] == 1


@pytest.mark.parametrize("command", ["FIN", "REQ", "TOUCH"])
def test_only_the_owner_may_answer(node, connect, topic, held, command):
    conn, msg = held
    thief = connect(node)
    thief.sub(topic, "ch")
    thief.cmd(command, msg.id, *([0] if command == "REQ" else []))
    thief.expect_error(f"E_{command}_FAILED {command} {msg.id.decode()} failed client does not own message")
    thief.check_alive()
    assert node.channel(topic, "ch")["in_flight_count"] == 1
    conn.fin(msg.id)
    node.wait_channel(topic, "ch", in_flight_count=0, depth=0)


def test_id_belongs_to_its_channel(node, connect, topic, held):
    conn, msg = held
    other = connect(node)
    other.sub(topic, "other")
    other.fin(msg.id)
    other.expect_error(f"E_FIN_FAILED FIN {msg.id.decode()} failed ID not in flight")
    assert node.channel(topic, "ch")["in_flight_count"] == 1


def test_success_has_no_answer(held):
    conn, msg = held
    conn.touch(msg.id)
    conn.fin(msg.id)
    conn.expect_silence(0.3)


def test_requeued_message_comes_back(node, topic, held):
    conn, msg = held
    conn.req(msg.id, 0)
    again = conn.read_message(2)
    assert (again.id, again.timestamp, again.body, again.attempts) == (msg.id, msg.timestamp, msg.body, 2)
    chan = node.channel(topic, "ch")
    assert (chan["requeue_count"], chan["timeout_count"]) == (1, 0)
    assert chan["clients"][0]["requeue_count"] == 1


def test_deferred_message_is_not_in_flight(node, topic, held):
    conn, msg = held
    conn.req(msg.id, 60000)
    conn.fin(msg.id)
    conn.expect_error(f"E_FIN_FAILED FIN {msg.id.decode()} failed ID not in flight")
    chan = node.channel(topic, "ch")
    assert (chan["deferred_count"], chan["in_flight_count"], chan["depth"]) == (1, 0, 0)


def test_req_empty_delay_is_zero(held):
    conn, msg = held
    conn.send(b"REQ %s \n" % msg.id)
    assert conn.read_message(2).attempts == 2


def test_req_too_long_delay_is_clamped(warm, connect, consume):
    node, topic, channel = warm
    conn = consume(node, topic, channel)
    connect(node).pub(topic, b"x")
    msg = conn.read_message()
    conn.req(msg.id, 3_600_000)
    assert conn.read_message(4).attempts == 2  # max-req-timeout is 2 s here


def test_redelivered_message_belongs_to_its_new_owner(warm, connect, consume):
    node, topic, channel = warm
    connect(node).pub(topic, b"x")
    slow = consume(node, topic, channel, 1)
    msg = slow.read_message()
    slow.rdy(0)
    quick = consume(node, topic, channel, 1, msg_timeout=1500)
    again = quick.read_message(4)
    assert again == msg._replace(attempts=2)
    for command in ("FIN", "TOUCH"):
        slow.cmd(command, msg.id)
        slow.expect_error(f"E_{command}_FAILED {command} {msg.id.decode()} failed client does not own message")
    quick.fin(again.id)
    node.wait_channel(topic, channel, in_flight_count=0, depth=0)


def test_fin_req_and_pub_in_one_segment(node, connect, consume, topic):
    connect(node).mpub(topic, [b"a", b"b"])
    conn = consume(node, topic, "ch", 2)
    first, second = conn.read_messages(2, finish=False)
    conn.send(b"FIN %s\nREQ %s 0\nPUB %s\n" % (first.id, second.id, topic.encode()) + sized(b"c"))
    conn.expect_ok()
    got = {m.body: m.attempts for m in conn.read_messages(2)}
    assert got == {second.body: 2, b"c": 1}


# --- CLS


def test_cls_stops_deliveries(node, connect, topic):
    conn = connect(node)
    conn.sub(topic, "ch").rdy(5)
    conn.cls()
    time.sleep(0.05)
    connect(node).pub(topic, b"x")
    conn.expect_silence(0.4)
    assert node.channel(topic, "ch")["clients"][0]["state"] == 4


def test_after_cls_messages_may_be_answered(node, connect, topic):
    connect(node).mpub(topic, [b"a", b"b", b"c"])
    conn = connect(node)
    conn.identify(output_buffer_timeout=25)
    conn.sub(topic, "ch").rdy(3)
    first, second, third = conn.read_messages(3, finish=False)
    conn.cls()
    conn.fin(first.id)
    conn.req(second.id, 0)
    conn.touch(third.id)
    conn.nop()
    conn.check_alive()
    chan = node.channel(topic, "ch")
    assert (chan["in_flight_count"], chan["depth"], chan["requeue_count"]) == (1, 1, 1)


def test_rdy_after_cls_is_ignored(node, connect, topic):
    connect(node).pub(topic, b"x")
    conn = connect(node)
    conn.sub(topic, "ch")
    conn.cls()
    conn.rdy(5)
    conn.expect_silence(0.4)
    conn.check_alive()


@pytest.mark.parametrize("command", ["CLS", "SUB", "IDENTIFY"])
def test_not_after_cls(node, connect, topic, command):
    conn = connect(node)
    conn.sub(topic, "ch")
    conn.cls()
    conn.cmd(command, *(["a", "b"] if command == "SUB" else []))
    conn.expect_fatal(f"E_INVALID cannot {command} in current state")


def test_disconnect_frees_the_subscription(node, topic):
    conn = Conn(node)
    conn.sub(topic, "ch")
    conn.close()
    node.wait_channel(topic, "ch", client_count=0)
    assert node.channel(topic, "ch")["clients"] == []


def test_two_channels_of_two_topics_do_not_mix(node, connect, consume):
    names = [unique("mix"), unique("mix")]
    readers = [consume(node, name, "ch", 10) for name in names]
    producer = connect(node)
    for n in range(10):
        for name in names:
            producer.pub(name, f"{name} {n}")
    for name, reader in zip(names, readers, strict=True):
        assert {m.body.decode() for m in reader.read_messages(10)} == {f"{name} {n}" for n in range(10)}


def test_all_messages_may_be_answered_after_cls(node, connect, consume, topic):
    connect(node).mpub(topic, range(100))
    conn = consume(node, topic, "ch", 100)
    msgs = conn.read_messages(100, finish=False)
    conn.cls()
    for msg in msgs:
        conn.fin(msg.id)
    conn.check_alive()
    node.wait_channel(topic, "ch", depth=0, in_flight_count=0)
    assert node.channel(topic, "ch")["client_count"] == 1
