"""Heartbeats: timing, who gets them, closing of connections that do not react."""

import time
from itertools import pairwise

import pytest
from harness import HEARTBEAT, RESPONSE, Frame, Timeout

BEAT = Frame(RESPONSE, HEARTBEAT)


def test_first_beat_after_one_interval(node, connect):
    conn = connect(node)
    conn.identify(heartbeat_interval=1000)
    start = time.monotonic()
    assert conn.read_raw(3) == BEAT
    assert 0.85 <= time.monotonic() - start <= 1.8


def test_nop_keeps_a_consumer_alive(node, connect, topic):
    conn = connect(node)
    conn.identify(heartbeat_interval=1000)
    conn.sub(topic, "ch").rdy(1)
    for _ in range(3):
        assert conn.read_raw(2) == BEAT
        conn.nop()
    conn.pub(topic, b"still here")
    assert conn.read_message().body == b"still here"


def test_producer_gets_beats_between_answers(node, connect, topic):
    conn = connect(node)
    conn.identify(heartbeat_interval=1000)
    end = time.monotonic() + 2.4
    while time.monotonic() < end:
        conn.pub(topic, b"x")
        time.sleep(0.02)
    assert conn.heartbeats >= 1


@pytest.mark.either("the reference closes without a frame; an error frame before the close would do too")
def test_mute_client_is_closed_after_two_intervals(node, connect, topic):
    conn = connect(node)
    conn.identify(heartbeat_interval=1000)
    conn.sub(topic, "ch").rdy(1)
    start = time.monotonic()
    conn.expect_closed(timeout=5, frames=True)
    assert 1.7 <= time.monotonic() - start <= 3.5
    node.wait_channel(topic, "ch", client_count=0)


def test_disabled_heartbeats(node, connect, topic):
    conn = connect(node)
    conn.identify(heartbeat_interval=-1)
    with pytest.raises(Timeout):
        conn.read_raw(1.5)
    conn.check_alive()


def test_sub_needs_heartbeats(node, connect, topic):
    conn = connect(node)
    conn.identify(heartbeat_interval=-1)
    conn.cmd("SUB", topic, "ch")
    conn.expect_fatal("E_INVALID cannot SUB with heartbeats disabled")
    assert node.channel(topic, "ch") is None


def test_any_command_counts_as_a_sign_of_life(node, connect, topic):
    conn = connect(node)
    conn.identify(heartbeat_interval=1000)
    for _ in range(7):
        time.sleep(0.4)
        conn.send(b"PUB %s\n\0\0\0\1x" % topic.encode())
    beats = answers = 0
    while answers < 7:
        frame = conn.read_raw(2)
        beats += frame == BEAT
        answers += frame == Frame(RESPONSE, b"OK")
    assert beats >= 2


def test_mute_producer_is_closed_as_well(node, connect, topic):
    conn = connect(node)
    conn.identify(heartbeat_interval=1000)
    conn.pub(topic, b"x")
    conn.expect_closed(timeout=4, frames=True)


def test_beats_are_evenly_spaced(node, connect):
    conn = connect(node)
    conn.identify(heartbeat_interval=1000)
    times = []
    for _ in range(3):
        assert conn.read_raw(3) == BEAT
        times.append(time.monotonic())
        conn.nop()
    gaps = [b - a for a, b in pairwise(times)]
    assert all(0.7 <= gap <= 1.5 for gap in gaps), gaps
