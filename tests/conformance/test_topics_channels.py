"""Pause, empty, delete and ephemeral topics and channels."""

import time

import pytest
from harness import Conn, unique, wait_until

# --- pause


def test_paused_channel_holds_messages_back(node, connect, consume, topic):
    conn = consume(node, topic, "ch", 5)
    node.must("/channel/pause", topic=topic, channel="ch")
    time.sleep(0.05)
    connect(node).mpub(topic, [b"a", b"b"])
    conn.expect_silence(0.4)
    chan = node.wait_channel(topic, "ch", depth=2)
    assert chan["paused"] is True
    node.must("/channel/unpause", topic=topic, channel="ch")
    assert sorted(m.body for m in conn.read_messages(2)) == [b"a", b"b"]
    assert node.channel(topic, "ch")["paused"] is False


def test_pausing_one_channel_leaves_the_others(node, connect, consume, topic):
    paused, running = consume(node, topic, "paused"), consume(node, topic, "running")
    node.must("/channel/pause", topic=topic, channel="paused")
    time.sleep(0.05)
    connect(node).pub(topic, b"x")
    assert running.read_message(2).body == b"x"
    paused.expect_silence(0.3)
    node.must("/channel/unpause", topic=topic, channel="paused")
    assert paused.read_message(2).body == b"x"


def test_messages_in_flight_can_be_answered_while_paused(node, connect, consume, topic):
    connect(node).mpub(topic, [b"a", b"b"])
    conn = consume(node, topic, "ch", 2)
    first, second = conn.read_messages(2, finish=False)
    node.must("/channel/pause", topic=topic, channel="ch")
    conn.fin(first.id)
    conn.req(second.id, 0)
    node.wait_channel(topic, "ch", in_flight_count=0, depth=1)
    conn.expect_silence(0.3)
    node.must("/channel/unpause", topic=topic, channel="ch")
    assert conn.read_message(2) == second._replace(attempts=2)


def test_timeouts_go_on_while_paused(warm, connect, consume):
    node, topic, channel = warm
    connect(node).pub(topic, b"x")
    conn = consume(node, topic, channel)
    msg = conn.read_message()
    node.must("/channel/pause", topic=topic, channel=channel)
    node.wait_channel(topic, channel, timeout_count=1, in_flight_count=0, depth=1)
    conn.expect_silence(0.2)
    node.must("/channel/unpause", topic=topic, channel=channel)
    assert conn.read_message(2) == msg._replace(attempts=2)


def test_paused_topic_keeps_messages_to_itself(node, connect, consume, topic):
    conn = consume(node, topic, "ch", 10)
    node.must("/topic/pause", topic=topic)
    connect(node).mpub(topic, [b"a", b"b", b"c"])
    conn.expect_silence(0.4)
    entry = node.wait_topic(topic, depth=3)
    assert entry["paused"] is True and entry["channels"][0]["depth"] == 0
    node.must("/topic/unpause", topic=topic)
    assert sorted(m.body for m in conn.read_messages(3)) == [b"a", b"b", b"c"]
    assert node.topic(topic)["paused"] is False


def test_channel_made_while_the_topic_is_paused_gets_the_waiting_messages(node, connect, consume, topic):
    first = consume(node, topic, "first")
    node.must("/topic/pause", topic=topic)
    connect(node).pub(topic, b"x")
    node.wait_topic(topic, depth=1)
    second = consume(node, topic, "second")
    node.must("/topic/unpause", topic=topic)
    assert first.read_message(2).body == second.read_message(2).body == b"x"


def test_messages_already_in_a_channel_flow_while_the_topic_is_paused(node, connect, consume, topic):
    node.create(topic, "ch")
    connect(node).pub(topic, b"x")
    node.wait_channel(topic, "ch", depth=1)
    node.must("/topic/pause", topic=topic)
    assert consume(node, topic, "ch").read_message(2).body == b"x"
    node.must("/topic/unpause", topic=topic)


@pytest.mark.parametrize("what", ["topic", "channel"])
def test_pause_twice_is_the_same_as_once(node, topic, what):
    node.create(topic, "ch")
    params = {"topic": topic, "channel": "ch"} if what == "channel" else {"topic": topic}
    for action, state in (("pause", True), ("pause", True), ("unpause", False), ("unpause", False)):
        node.must(f"/{what}/{action}", **params)
        entry = node.channel(topic, "ch") if what == "channel" else node.topic(topic)
        assert entry["paused"] is state


def test_subscribing_to_a_paused_channel(node, connect, topic):
    node.create(topic, "ch")
    node.must("/channel/pause", topic=topic, channel="ch")
    connect(node).pub(topic, b"x")
    conn = connect(node)
    conn.sub(topic, "ch").rdy(1).expect_silence(0.3)
    node.must("/channel/unpause", topic=topic, channel="ch")
    assert conn.read_message(2).body == b"x"


def test_pause_does_not_outlive_deletion(node, topic):
    node.create(topic, "ch")
    node.must("/topic/pause", topic=topic)
    node.must("/channel/pause", topic=topic, channel="ch")
    node.must("/channel/delete", topic=topic, channel="ch")
    node.must("/channel/create", topic=topic, channel="ch")
    assert node.channel(topic, "ch")["paused"] is False
    node.must("/topic/delete", topic=topic)
    node.create(topic)
    assert node.topic(topic)["paused"] is False


# --- empty


def test_empty_channel(node, connect, consume, topic):
    node.create(topic, "ch")
    connect(node).mpub(topic, range(100))
    node.wait_channel(topic, "ch", depth=100)
    node.must("/channel/empty", topic=topic, channel="ch")
    assert node.channel(topic, "ch")["depth"] == 0
    consume(node, topic, "ch", 10).expect_silence(0.3)


def test_empty_channel_forgets_what_is_in_flight_and_deferred(node, connect, consume, topic):
    conn = consume(node, topic, "ch", 4)
    producer = connect(node)
    producer.mpub(topic, range(10))
    msgs = conn.read_messages(4, finish=False)
    conn.req(msgs[0].id, 60000)
    conn.read_messages(1, finish=False)
    node.wait_channel(topic, "ch", in_flight_count=4, deferred_count=1, depth=5)
    node.must("/channel/empty", topic=topic, channel="ch")
    node.wait_channel(topic, "ch", in_flight_count=0, deferred_count=0, depth=0)
    assert node.channel(topic, "ch")["clients"][0]["in_flight_count"] == 0
    conn.fin(msgs[1].id)
    conn.expect_error_prefix("E_FIN_FAILED")
    producer.pub(topic, b"fresh")
    assert conn.read_message(2).body == b"fresh"


def test_empty_topic_leaves_its_channels(node, connect, consume, topic):
    node.create(topic, "ch")
    producer = connect(node)
    producer.pub(topic, b"in the channel")
    node.wait_channel(topic, "ch", depth=1)
    node.must("/topic/pause", topic=topic)
    producer.mpub(topic, range(10))
    node.wait_topic(topic, depth=10)
    node.must("/topic/empty", topic=topic)
    assert node.topic(topic)["depth"] == 0
    node.must("/topic/unpause", topic=topic)
    conn = consume(node, topic, "ch", 10)
    assert conn.read_message(2).body == b"in the channel"
    conn.expect_silence(0.3)


def test_empty_with_messages_on_disk(make_node):
    node = make_node("-mem-queue-size=5")
    node.create("t", "ch")
    with Conn(node) as conn:
        conn.mpub("t", range(200))
        chan = node.wait_channel("t", "ch", depth=200)
        assert chan["backend_depth"] > 0
        node.must("/channel/empty", topic="t", channel="ch")
        node.wait_channel("t", "ch", depth=0, backend_depth=0)
        conn.mpub("t", range(300, 320))
        conn.sub("t", "ch").rdy(50)
        assert {int(m.body) for m in conn.read_messages(20)} == set(range(300, 320))


def test_empty_topic_leaves_messages_in_flight(node, connect, consume, topic):
    connect(node).pub(topic, b"x")
    conn = consume(node, topic, "ch")
    msg = conn.read_message()
    node.must("/topic/empty", topic=topic)
    assert node.channel(topic, "ch")["in_flight_count"] == 1
    conn.fin(msg.id)
    conn.check_alive()
    node.wait_channel(topic, "ch", in_flight_count=0)


# --- delete


def test_delete_channel_disconnects_its_consumers(node, connect, topic):
    conn, other = connect(node).sub(topic, "ch"), connect(node).sub(topic, "other")
    node.must("/channel/delete", topic=topic, channel="ch")
    conn.expect_closed(3)
    assert node.channel(topic, "ch") is None
    other.check_alive()


def test_delete_topic_disconnects_all_its_consumers(node, connect, topic):
    conns = [connect(node).sub(topic, name) for name in ("a", "a", "b")]
    bystander = connect(node).sub(unique("t"), "ch")
    node.must("/topic/delete", topic=topic)
    for conn in conns:
        conn.expect_closed(3)
    assert node.topic(topic) is None
    bystander.check_alive()


def test_deleted_topic_starts_afresh(node, connect, consume, topic):
    producer = connect(node)
    producer.mpub(topic, range(10))
    node.create(topic, "ch")
    node.must("/topic/delete", topic=topic)
    producer.pub(topic, b"new life")
    entry = node.wait_topic(topic, depth=1, message_count=1)
    assert entry["channels"] == []
    assert consume(node, topic, "ch").read_message().body == b"new life"


def test_deleted_channel_starts_afresh(node, connect, consume, topic):
    node.create(topic, "ch")
    node.create(topic, "keeper")
    connect(node).mpub(topic, range(10))
    node.wait_channel(topic, "ch", depth=10)
    node.must("/channel/delete", topic=topic, channel="ch")
    consume(node, topic, "ch", 10).expect_silence(0.3)
    node.wait_channel(topic, "keeper", depth=10)


def test_after_the_last_channel_is_deleted_messages_wait_in_the_topic(node, connect, consume, topic):
    producer = connect(node)
    node.create(topic, "ch")
    node.must("/channel/delete", topic=topic, channel="ch")
    producer.pub(topic, b"waiting")
    node.wait_topic(topic, depth=1)
    assert consume(node, topic, "next").read_message(2).body == b"waiting"


def test_producer_survives_the_deletion_of_its_topic(node, connect, topic):
    conn = connect(node)
    conn.pub(topic, b"a")
    node.must("/topic/delete", topic=topic)
    conn.pub(topic, b"b")
    assert node.topic(topic)["message_count"] == 1


def test_deleting_one_channel_keeps_the_copies_of_the_others(node, connect, consume, topic):
    node.create(topic, "a")
    node.create(topic, "b")
    connect(node).mpub(topic, range(20))
    node.wait_channel(topic, "b", depth=20)
    reader = consume(node, topic, "b", 5)
    reader.read_messages(5)
    node.must("/channel/delete", topic=topic, channel="a")
    assert len(reader.read_messages(15)) == 15


def test_channel_made_by_http_takes_the_backlog(node, connect, topic):
    connect(node).mpub(topic, range(10))
    node.wait_topic(topic, depth=10)
    node.must("/channel/create", topic=topic, channel="ch")
    node.wait_channel(topic, "ch", depth=10)
    node.wait_topic(topic, depth=0)


# --- ephemeral


def test_ephemeral_channel_goes_with_its_last_consumer(node, topic):
    first, second = Conn(node), Conn(node)
    first.sub(topic, "tail#ephemeral")
    second.sub(topic, "tail#ephemeral")
    first.close()
    node.wait_channel(topic, "tail#ephemeral", client_count=1)
    second.close()
    wait_until(lambda: node.channel(topic, "tail#ephemeral") is None, 3)
    assert node.topic(topic) is not None


def test_ephemeral_topic_goes_with_its_last_channel(node):
    name = unique("t") + "#ephemeral"
    conn = Conn(node)
    conn.sub(name, "ch#ephemeral").rdy(1).pub(name, b"x")
    assert conn.read_message().body == b"x"
    conn.close()
    wait_until(lambda: node.topic(name) is None, 3)


def test_ephemeral_topic_goes_when_its_channel_is_deleted(node, connect):
    name = unique("t") + "#ephemeral"
    node.create(name, "ch")
    node.must("/channel/delete", topic=name, channel="ch")
    wait_until(lambda: node.topic(name) is None, 3)


def test_ephemeral_topic_without_channels_stays(node, connect):
    name = unique("t") + "#ephemeral"
    connect(node).pub(name, b"x")
    time.sleep(0.2)
    assert node.topic(name)["depth"] == 1
    node.must("/topic/delete", topic=name)


def test_ephemeral_channel_made_by_http_stays_until_used(node, topic):
    node.create(topic, "tail#ephemeral")
    time.sleep(0.2)
    assert node.channel(topic, "tail#ephemeral")["client_count"] == 0


def test_ordinary_channel_stays_without_consumers(node, connect, topic):
    conn = Conn(node)
    conn.sub(topic, "ch")
    conn.close()
    node.wait_channel(topic, "ch", client_count=0)
    connect(node).pub(topic, b"x")
    node.wait_channel(topic, "ch", depth=1)


def test_ephemeral_overflow_is_dropped(make_node):
    node = make_node("-mem-queue-size=5")
    with Conn(node) as conn:
        conn.mpub("t#ephemeral", range(20))
        entry = node.topic("t#ephemeral")
        assert (entry["message_count"], entry["backend_depth"]) == (20, 0)
        assert entry["depth"] <= 6
        conn.sub("t#ephemeral", "ch").rdy(50)
        got = conn.drain(0.5)
        assert 5 <= len(got) <= 6 and len({m.id for m in got}) == len(got)


def test_ephemeral_channel_takes_its_messages_with_it(node, connect, topic):
    conn = Conn(node)
    conn.sub(topic, "tail#ephemeral")
    connect(node).mpub(topic, range(5))
    node.wait_channel(topic, "tail#ephemeral", depth=5)
    conn.close()
    wait_until(lambda: node.channel(topic, "tail#ephemeral") is None, 3)
    again = connect(node)
    again.sub(topic, "tail#ephemeral").rdy(10).expect_silence(0.3)
