"""Delivery: RDY as a level, redelivery, timeouts, TOUCH, delays, fan-out, sharing, sampling, buffering."""

import collections
import time

import pytest
from harness import Timeout, unique, wait_until


def counts(node, topic, channel="ch"):
    chan = node.channel(topic, channel)
    return chan["depth"], chan["in_flight_count"], chan["deferred_count"]


# --- RDY


@pytest.mark.parametrize("level", [1, 3, 10])
def test_rdy_bounds_messages_in_flight(node, connect, consume, topic, level):
    connect(node).mpub(topic, range(20))
    conn = consume(node, topic, "ch", level)
    conn.read_messages(level, finish=False)
    conn.expect_silence(0.3)
    node.wait_channel(topic, "ch", depth=20 - level, in_flight_count=level)


def test_rdy_is_a_level_not_a_credit(node, connect, consume, topic):
    connect(node).mpub(topic, range(50))
    got = consume(node, topic, "ch", 1).read_messages(50)
    assert {int(m.body) for m in got} == set(range(50))


def test_rdy_can_be_raised(node, connect, consume, topic):
    connect(node).mpub(topic, range(10))
    conn = consume(node, topic, "ch", 2)
    conn.read_messages(2, finish=False)
    conn.rdy(5).read_messages(3, finish=False)
    conn.expect_silence(0.3)


def test_rdy_zero_stops_and_another_value_resumes(node, connect, consume, topic):
    producer = connect(node)
    conn = consume(node, topic, "ch", 5)
    producer.pub(topic, b"a")
    conn.read_messages(1)
    conn.rdy(0).check_alive()
    time.sleep(0.05)
    producer.pub(topic, b"b")
    conn.expect_silence(0.4)
    assert conn.rdy(1).read_message(2).body == b"b"


def test_lowered_rdy_waits_until_enough_are_finished(node, connect, consume, topic):
    connect(node).mpub(topic, range(10))
    conn = consume(node, topic, "ch", 4)
    held = conn.read_messages(4, finish=False)
    conn.rdy(2)
    for msg in held[:2]:
        conn.fin(msg.id)
    conn.expect_silence(0.3)  # two in flight, two allowed
    conn.fin(held[2].id)
    conn.read_messages(1, finish=False)
    conn.expect_silence(0.3)
    node.wait_channel(topic, "ch", in_flight_count=2, depth=5)


def test_unequal_rdy(node, connect, consume, topic):
    narrow, wide = consume(node, topic, "ch", 1), consume(node, topic, "ch", 50)
    connect(node).mpub(topic, range(100))
    node.wait_channel(topic, "ch", in_flight_count=51, depth=49)
    assert len(narrow.drain(0.2, finish=False)) == 1
    assert len(wide.drain(0.2, finish=False)) == 50


# --- redelivery


def test_attempts_rise_and_the_rest_stays(node, connect, consume, topic):
    connect(node).pub(topic, b"again")
    conn = consume(node, topic, "ch")
    first = conn.read_message()
    for attempt in range(2, 12):
        conn.req(first.id, 0)
        msg = conn.read_message(2)
        assert msg == first._replace(attempts=attempt)


def test_requeued_message_may_go_to_another_consumer(node, connect, consume, topic):
    connect(node).pub(topic, b"x")
    first = consume(node, topic, "ch")
    msg = first.read_message()
    second = consume(node, topic, "ch")
    first.rdy(0).check_alive()
    first.req(msg.id, 0)
    assert second.read_message(2) == msg._replace(attempts=2)
    first.fin(msg.id)
    first.expect_error_prefix("E_FIN_FAILED")


def test_delayed_requeue(warm, connect, consume):
    node, topic, channel = warm
    connect(node).pub(topic, b"x")
    conn = consume(node, topic, channel)
    msg = conn.read_message()
    start = time.monotonic()
    conn.req(msg.id, 700)
    node.wait_channel(topic, channel, depth=0, in_flight_count=0, deferred_count=1, requeue_count=1)
    assert conn.read_message(4) == msg._replace(attempts=2)
    assert 0.65 <= time.monotonic() - start <= 1.7


def test_deferred_messages_do_not_use_up_rdy(node, connect, consume, topic):
    connect(node).mpub(topic, range(5))
    conn = consume(node, topic, "ch", 1)
    for _ in range(5):
        conn.req(conn.read_message(2).id, 60000)
    wait_until(lambda: counts(node, topic) == (0, 0, 5))


def test_timeout_redelivers(warm, connect, consume):
    node, topic, channel = warm
    connect(node).pub(topic, b"x")
    conn = consume(node, topic, channel)
    msg = conn.read_message()
    start = time.monotonic()
    again = conn.read_message(4)
    assert 0.4 <= time.monotonic() - start <= 1.5
    assert again == msg._replace(attempts=2)
    chan = node.channel(topic, channel)
    assert (chan["timeout_count"], chan["requeue_count"], chan["in_flight_count"]) == (1, 0, 1)
    conn.fin(again.id)
    node.wait_channel(topic, channel, in_flight_count=0, depth=0)


def test_late_fin_is_a_harmless_error(warm, connect, consume):
    node, topic, channel = warm
    connect(node).pub(topic, b"x")
    conn = consume(node, topic, channel)
    msg = conn.read_message()
    conn.rdy(0)
    node.wait_channel(topic, channel, timeout_count=1, depth=1, in_flight_count=0)
    conn.fin(msg.id)
    conn.expect_error(f"E_FIN_FAILED FIN {msg.id.decode()} failed ID not in flight")
    assert conn.rdy(1).read_message(2).attempts == 2


def test_timeout_frees_the_slot_of_the_owner(warm, connect, consume):
    node, topic, channel = warm
    connect(node).mpub(topic, [b"a", b"b", b"c"])
    conn = consume(node, topic, channel, 1)
    seen = collections.Counter()
    end = time.monotonic() + 8
    while len(seen) < 3 and time.monotonic() < end:
        msg = conn.read_message(4)
        seen[msg.body] += 1
        if seen[msg.body] > 1:
            conn.fin(msg.id)
    assert len(seen) == 3


def test_identify_sets_the_timeout_of_its_connection(warm, connect, consume):
    node, topic, channel = warm
    connect(node).pub(topic, b"x")
    conn = consume(node, topic, channel, msg_timeout=1200)
    conn.read_message()
    start = time.monotonic()
    assert conn.read_message(5).attempts == 2
    assert 1.1 <= time.monotonic() - start <= 2.3


def test_touch_extends(warm, connect, consume):
    node, topic, channel = warm
    connect(node).pub(topic, b"x")
    conn = consume(node, topic, channel)
    msg = conn.read_message()
    for _ in range(4):
        time.sleep(0.25)
        conn.touch(msg.id)
    conn.expect_silence(0.1)
    conn.fin(msg.id)
    chan = node.wait_channel(topic, channel, in_flight_count=0, depth=0)
    assert chan["timeout_count"] == 0


def test_touch_does_not_reach_beyond_the_maximum(warm, connect, consume):
    node, topic, channel = warm
    connect(node).pub(topic, b"x")
    conn = consume(node, topic, channel)
    msg = conn.read_message()
    start, again = time.monotonic(), None
    while again is None and time.monotonic() - start < 6:
        conn.touch(msg.id)
        try:
            again = conn.read_message(0.2)
        except Timeout:
            pass
    assert again and again.attempts == 2
    assert 1.4 <= time.monotonic() - start <= 2.6  # max-msg-timeout is 1.5 s


def test_touch_alone_does_not_finish(warm, connect, consume):
    node, topic, channel = warm
    connect(node).pub(topic, b"x")
    conn = consume(node, topic, channel)
    msg = conn.read_message()
    conn.touch(msg.id)
    assert conn.read_message(3) == msg._replace(attempts=2)


@pytest.mark.either("the reference lets the timeout pass, requeueing at once is fine too")
def test_messages_of_a_lost_consumer_come_back(warm, connect, consume):
    node, topic, channel = warm
    connect(node).mpub(topic, range(5))
    lost = consume(node, topic, channel, 5)
    first = {m.id: m for m in lost.read_messages(5, finish=False)}
    lost.close()
    conn = consume(node, topic, channel, 5)
    again = conn.read_messages(5, timeout=5)
    assert {m.id for m in again} == set(first)
    assert all(m == first[m.id]._replace(attempts=2) for m in again)
    node.wait_channel(topic, channel, depth=0, in_flight_count=0)


def test_finished_messages_of_a_closed_consumer_do_not_come_back(warm, connect, consume):
    node, topic, channel = warm
    connect(node).mpub(topic, range(5))
    first = consume(node, topic, channel, 5)
    first.read_messages(5)
    first.check_alive()
    first.close()
    consume(node, topic, channel, 5).expect_silence(1.0)


def test_many_messages_time_out_together(warm, connect, consume):
    node, topic, channel = warm
    connect(node).mpub(topic, range(200))
    conn = consume(node, topic, channel, 200)
    first = {m.id: m for m in conn.read_messages(200, finish=False)}
    start = time.monotonic()
    again = conn.read_messages(200, timeout=6)
    assert time.monotonic() - start < 3
    assert {m.id: m for m in again} == {i: m._replace(attempts=2) for i, m in first.items()}
    node.wait_channel(topic, channel, timeout_count=200, in_flight_count=0, depth=0)


def test_touch_of_one_message_leaves_the_others(warm, connect, consume):
    node, topic, channel = warm
    connect(node).mpub(topic, [b"touched", b"left"])
    conn = consume(node, topic, channel, 2)
    ids = {m.body: m.id for m in conn.read_messages(2, finish=False)}
    for _ in range(4):
        time.sleep(0.2)
        conn.touch(ids[b"touched"])
    got = conn.read_message(3)
    assert (got.body, got.attempts) == (b"left", 2)
    conn.fin(ids[b"touched"])
    conn.fin(got.id)
    node.wait_channel(topic, channel, in_flight_count=0, depth=0, timeout_count=1)


def test_deferred_message_outlives_its_consumer(warm, connect, consume):
    node, topic, channel = warm
    connect(node).pub(topic, b"x")
    conn = consume(node, topic, channel)
    msg = conn.read_message()
    conn.req(msg.id, 600)
    conn.check_alive()
    conn.close()
    node.wait_channel(topic, channel, client_count=0, deferred_count=1)
    assert consume(node, topic, channel).read_message(4) == msg._replace(attempts=2)


# --- fan-out and sharing


def test_every_channel_gets_a_copy(node, connect, consume, topic):
    conns = [consume(node, topic, name, 10) for name in ("a", "b", "c")]
    connect(node).mpub(topic, range(10))
    results = [sorted(c.read_messages(10), key=lambda m: m.id) for c in conns]
    assert results[0] == results[1] == results[2]
    assert {m.attempts for m in results[0]} == {1}


def test_channels_are_independent(node, connect, consume, topic):
    first, second = consume(node, topic, "a"), consume(node, topic, "b")
    connect(node).pub(topic, b"x")
    msg = first.read_message()
    first.req(msg.id, 0)
    assert first.read_message(2).attempts == 2
    assert second.read_message(2).attempts == 1
    second.fin(msg.id)
    node.wait_channel(topic, "b", in_flight_count=0)
    assert node.channel(topic, "a")["in_flight_count"] == 1


def test_consumers_of_a_channel_share_the_messages(node, connect, consume, topic):
    conns = [consume(node, topic, "ch", 1) for _ in range(4)]
    producer = connect(node)
    total, seen = 200, collections.Counter()
    per_conn = [0] * 4
    producer.mpub(topic, range(total))
    end = time.monotonic() + 10
    while sum(per_conn) < total and time.monotonic() < end:
        for at, conn in enumerate(conns):
            try:
                msg = conn.read_message(0.05)
            except Timeout:
                continue
            seen[int(msg.body)] += 1
            per_conn[at] += 1
            conn.fin(msg.id)
    assert seen == collections.Counter(range(total))
    assert min(per_conn) >= 10, per_conn


def test_a_full_consumer_is_passed_over(node, connect, consume, topic):
    full, free = consume(node, topic, "ch", 1), consume(node, topic, "ch", 1)
    connect(node).mpub(topic, range(20))
    full.read_message()
    assert len(free.read_messages(19)) == 19
    free.expect_silence(0.2)


def test_a_message_is_with_one_consumer_at_a_time(node, connect, consume, topic):
    conns = [consume(node, topic, "ch", 10) for _ in range(3)]
    connect(node).pub(topic, b"only one")
    got = 0
    for conn in conns:
        try:
            conn.read_message(0.4)
            got += 1
        except Timeout:
            pass
    assert got == 1


def test_first_channel_inherits_the_backlog_and_the_second_does_not(node, connect, consume, topic):
    producer = connect(node)
    producer.mpub(topic, range(10))
    node.wait_topic(topic, depth=10)
    first = consume(node, topic, "first", 20)
    assert len(first.read_messages(10)) == 10
    node.wait_topic(topic, depth=0)
    second = consume(node, topic, "second", 20)
    second.expect_silence(0.3)
    producer.pub(topic, b"new")
    assert first.read_message(2).body == b"new"
    assert second.read_message(2).body == b"new"


def test_messages_pile_up_in_a_channel_without_consumers(node, connect, consume, topic):
    node.create(topic, "ch")
    connect(node).mpub(topic, range(30))
    node.wait_channel(topic, "ch", depth=30)
    assert node.topic(topic)["depth"] == 0
    assert len(consume(node, topic, "ch", 30).read_messages(30)) == 30


# --- counters


def test_client_and_channel_counters(node, connect, consume, topic):
    connect(node).mpub(topic, range(10))
    conn = consume(node, topic, "ch", 4)
    msgs = conn.read_messages(4, finish=False)
    conn.fin(msgs[0].id)
    conn.fin(msgs[1].id)
    conn.read_messages(2, finish=False)
    chan = node.wait_channel(topic, "ch", depth=4, in_flight_count=4, message_count=10)
    (client,) = chan["clients"]
    assert (client["in_flight_count"], client["message_count"], client["finish_count"], client["ready_count"]) == (
        4,
        6,
        2,
        4,
    )
    entry = node.topic(topic)
    assert (entry["message_count"], entry["message_bytes"]) == (10, 10)


# --- sampling


def test_sampling_delivers_a_share_and_drops_the_rest(node, connect, consume, topic):
    conn = consume(node, topic, "ch", 2500, sample_rate=40)
    connect(node).mpub(topic, range(2000))
    got = conn.drain(0.5)
    assert 600 <= len(got) <= 1020, len(got)
    assert len({m.id for m in got}) == len(got)
    node.wait_channel(topic, "ch", depth=0, in_flight_count=0, message_count=2000)


def test_sampling_is_per_connection(node, connect, consume, topic):
    sampled = consume(node, topic, "sampled", 2500, sample_rate=20)
    whole = consume(node, topic, "whole", 2500)
    connect(node).mpub(topic, range(500))
    assert len(whole.read_messages(500)) == 500
    assert len(sampled.drain(0.4)) < 250


# --- output buffering


def test_buffer_timeout_bounds_the_delay(node, connect, topic):
    conn = connect(node)
    conn.negotiate(output_buffer_timeout=500, output_buffer_size=65536)
    conn.sub(topic, "ch").rdy(100)
    connect(node).pub(topic, b"x")
    start = time.monotonic()
    conn.read_message(3)
    assert time.monotonic() - start < 1.2


def test_rdy_one_is_not_buffered(node, connect, topic):
    conn = connect(node)
    conn.negotiate(output_buffer_timeout=30000, output_buffer_size=65536)
    conn.sub(topic, "ch").rdy(1)
    producer = connect(node)
    start = time.monotonic()
    for n in range(5):
        producer.pub(topic, str(n))
        conn.read_messages(1)
    assert time.monotonic() - start < 1.5


def test_a_full_buffer_is_sent_at_once(node, connect, topic):
    conn = connect(node)
    conn.negotiate(output_buffer_timeout=30000, output_buffer_size=1000)
    conn.sub(topic, "ch").rdy(100)
    connect(node).mpub(topic, [b"x" * 400] * 10)
    start = time.monotonic()
    conn.read_messages(8, timeout=3, finish=False)
    assert time.monotonic() - start < 1.5


def test_unbuffered_connection(node, connect, topic):
    conn = connect(node)
    conn.negotiate(output_buffer_size=-1)
    conn.sub(topic, "ch").rdy(100)
    start = time.monotonic()
    connect(node).pub(topic, b"x")
    conn.read_message(3)
    assert time.monotonic() - start < 1.0


@pytest.mark.either("the message may wait for a flush or come at once; losing readiness must flush it")
def test_without_buffer_timer_losing_readiness_flushes(node, connect, topic):
    conn = connect(node)
    conn.negotiate(output_buffer_timeout=-1)
    conn.sub(topic, "ch").rdy(10)
    connect(node).pub(topic, b"x")
    node.wait_channel(topic, "ch", in_flight_count=1)
    conn.rdy(0)
    assert conn.read_message(2).body == b"x"


def test_responses_are_never_held_back(node, connect, topic):
    conn = connect(node)
    conn.negotiate(output_buffer_timeout=30000, output_buffer_size=65536)
    start = time.monotonic()
    conn.sub(topic, "ch").rdy(10)
    for n in range(5):
        conn.pub(unique("x"), str(n))
    assert time.monotonic() - start < 1.0
