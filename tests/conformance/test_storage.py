"""Queues on disk, restarts, crashes, the data path."""

import json
import os
import signal
import struct
import time

import pytest
from harness import MAX_MSG, Conn, StartError, consumer, run_server

DISK = "-mem-queue-size=0"


def take_all(node, topic, channel, quiet=0.6, rdy=2000):
    with consumer(node, topic, channel, rdy) as conn:
        got = conn.drain(quiet)
        conn.rdy(0).check_alive()
        return got


def bodies(messages):
    return sorted(m.body for m in messages)


def numbered(start, stop, size=0):
    return [b"%06d" % n + b"." * size for n in range(start, stop)]


# --- overflow


@pytest.mark.parametrize("size", [0, 1, 10])
def test_overflow_goes_to_disk_and_comes_back(make_node, connect, size):
    node = make_node(f"-mem-queue-size={size}")
    connect(node).mpub("t", numbered(0, 500))
    entry = node.wait_topic("t", depth=500)
    assert entry["backend_depth"] >= 500 - size - 1
    got = take_all(node, "t", "ch")
    assert bodies(got) == numbered(0, 500)
    node.wait_channel("t", "ch", depth=0, in_flight_count=0, backend_depth=0)


@pytest.mark.either("the reference keeps them in memory only; writing every message to disk is safer")
def test_depths_while_memory_has_room(node, connect, topic):
    connect(node).mpub(topic, range(500))
    assert 0 <= node.wait_topic(topic, depth=500)["backend_depth"] <= 500


def test_channel_overflow(make_node, connect):
    node = make_node("-mem-queue-size=10")
    node.create("t", "ch")
    connect(node).mpub("t", numbered(0, 300))
    chan = node.wait_channel("t", "ch", depth=300)
    assert chan["backend_depth"] >= 280
    assert bodies(take_all(node, "t", "ch")) == numbered(0, 300)


def test_requeue_with_a_full_memory_queue(make_node, connect, consume):
    node = make_node("-mem-queue-size=1")
    conn = consume(node, "t", "ch", 20)
    connect(node).mpub("t", numbered(0, 20))
    msgs = {m.id: m for m in conn.read_messages(20, finish=False)}
    conn.rdy(0)
    for msg_id in msgs:
        conn.req(msg_id, 0)
    node.wait_channel("t", "ch", depth=20, in_flight_count=0)
    again = conn.rdy(20).read_messages(20)
    assert {m.id: m for m in again} == {i: m._replace(attempts=2) for i, m in msgs.items()}


def test_messages_keep_everything_on_disk(make_node, connect, consume):
    node = make_node(DISK)
    before = time.time_ns()
    body = bytes(range(256)) * 20
    connect(node).pub("t", body)
    msg = consume(node, "t", "ch").read_message()
    assert msg.body == body and msg.attempts == 1 and before - 10**7 <= msg.timestamp <= time.time_ns()


def test_many_segments(make_node, connect):
    node = make_node(DISK, "-max-bytes-per-file=4096")
    wanted = numbered(0, 2000, 100)
    connect(node).mpub("t", wanted)
    first = []
    with consumer(node, "t", "ch", 500) as conn:
        first = conn.read_messages(900)
        conn.rdy(0).check_alive()
    node.stop()
    node.start()
    rest = take_all(node, "t", "ch")
    assert bodies({m.id: m for m in first + rest}.values()) == wanted
    assert len(rest) <= 1100
    node.wait_channel("t", "ch", depth=0, in_flight_count=0)


def test_record_larger_than_a_segment(make_node, connect):
    node = make_node(DISK, "-max-bytes-per-file=1000")
    wanted = [bytes([65 + n]) * 5000 for n in range(5)] + [b"small"]
    connect(node).mpub("t", wanted)
    node.restart()
    assert bodies(take_all(node, "t", "ch")) == sorted(wanted)


def test_largest_messages(make_node, connect):
    node = make_node(DISK)
    wanted = [bytes([n]) * MAX_MSG for n in range(3)]
    producer = connect(node)
    for body in wanted:
        producer.pub("t", body)
    node.restart()
    assert bodies(take_all(node, "t", "ch", rdy=1)) == wanted


# --- restart


@pytest.mark.parametrize("size", [0, 5, 10000])
def test_restart_keeps_waiting_messages(make_node, connect, size):
    node = make_node(f"-mem-queue-size={size}")
    producer = connect(node)
    producer.mpub("alone", numbered(0, 50))
    node.create("t", "a")
    node.create("t", "b")
    producer.mpub("t", numbered(0, 50))
    node.wait_channel("t", "b", depth=50)
    assert node.stop() == 0
    node.start()
    assert node.topic("alone")["depth"] == 50
    for topic, channel in (("alone", "late"), ("t", "a"), ("t", "b")):
        got = take_all(node, topic, channel)
        assert bodies(got) == numbered(0, 50)
        assert {m.attempts for m in got} == {1}


def test_restart_brings_messages_in_flight_back(make_node, connect, consume):
    node = make_node()
    connect(node).mpub("t", numbered(0, 10))
    conn = consume(node, "t", "ch", 7)
    held = {m.id: m for m in conn.read_messages(7, finish=False)}
    finished = next(iter(held))
    conn.fin(finished)
    conn.rdy(0).check_alive()
    node.restart()
    node.wait_channel("t", "ch", depth=9)
    again = {m.id: m for m in take_all(node, "t", "ch")}
    assert len(again) == 9 and finished not in again
    for msg_id, msg in held.items():
        if msg_id != finished:
            assert again[msg_id] == msg._replace(attempts=2)


@pytest.mark.either("the reference forgets the delay at a restart; a better server keeps it")
def test_restart_keeps_deferred_messages(make_node, connect, consume):
    node = make_node()
    conn = consume(node, "t", "ch", 1)
    conn.pub("t", b"requeued")
    msg = conn.read_message()
    conn.req(msg.id, 4000)
    conn.dpub("t", 4000, b"published")
    node.wait_channel("t", "ch", deferred_count=2)
    node.restart()
    with consumer(node, "t", "ch", 2) as again:
        got = again.read_messages(2, timeout=12)
    assert {m.body: m.attempts for m in got} == {b"requeued": 2, b"published": 1}


def test_restart_keeps_topics_channels_and_pauses(make_node):
    node = make_node()
    for topic, channels in {"plain": [], "two": ["x", "y"], "stopped": ["x"]}.items():
        node.create(topic)
        for channel in channels:
            node.create(topic, channel)
    node.must("/topic/pause", topic="stopped")
    node.must("/channel/pause", topic="two", channel="y")
    node.must("/topic/pause", topic="plain")
    node.must("/topic/unpause", topic="plain")

    def shape():
        return {
            t["topic_name"]: (t["paused"], {c["channel_name"]: c["paused"] for c in t["channels"]})
            for t in node.stats()["topics"]
        }

    wanted = {"plain": (False, {}), "two": (False, {"x": False, "y": True}), "stopped": (True, {"x": False})}
    assert shape() == wanted
    node.restart()
    assert shape() == wanted
    node.restart()
    assert shape() == wanted


def test_pause_works_after_restart(make_node, connect, consume):
    node = make_node()
    node.create("t", "ch")
    node.must("/channel/pause", topic="t", channel="ch")
    connect(node).pub("t", b"x")
    node.restart()
    conn = consume(node, "t", "ch", 5)
    conn.expect_silence(0.4)
    node.must("/channel/unpause", topic="t", channel="ch")
    assert conn.read_message(2).body == b"x"


def test_deleted_things_stay_deleted(make_node, connect):
    node = make_node(DISK)
    for topic in ("gone", "kept"):
        node.create(topic, "a")
        node.create(topic, "b")
        connect(node).mpub(topic, range(10))
        node.wait_channel(topic, "a", depth=10)
    node.must("/topic/delete", topic="gone")
    node.must("/channel/delete", topic="kept", channel="a")
    node.restart()
    assert node.topic("gone") is None
    assert [c["channel_name"] for c in node.topic("kept")["channels"]] == ["b"]
    node.create("gone", "a")
    assert node.channel("gone", "a")["depth"] == 0


def test_ephemeral_things_do_not_survive(make_node, connect, consume):
    node = make_node()
    connect(node).pub("e#ephemeral", b"x")
    node.create("t", "tail#ephemeral")
    node.create("t", "ch")
    connect(node).pub("t", b"x")
    node.wait_channel("t", "ch", depth=1)
    node.restart()
    assert node.topic("e#ephemeral") is None
    assert [c["channel_name"] for c in node.topic("t")["channels"]] == ["ch"]
    assert node.channel("t", "ch")["depth"] == 1


def test_counters_start_again_after_restart(make_node, connect):
    node = make_node()
    node.create("t", "ch")
    connect(node).mpub("t", range(10))
    node.wait_channel("t", "ch", depth=10)
    node.restart()
    chan = node.channel("t", "ch")
    assert (chan["depth"], chan["message_count"], node.topic("t")["message_count"]) == (10, 0, 0)


def test_several_restarts_lose_and_add_nothing(make_node, connect):
    node = make_node("-mem-queue-size=20", "-max-bytes-per-file=2000")
    seen, start = {}, 0
    for _ in range(4):
        connect(node).mpub("t", numbered(start, start + 100))
        start += 100
        with consumer(node, "t", "ch", 30) as conn:
            for msg in conn.read_messages(60):
                assert seen.setdefault(msg.id, msg.body) == msg.body
            conn.rdy(0).check_alive()
        node.restart()
    for msg in take_all(node, "t", "ch"):
        seen[msg.id] = msg.body
    assert sorted(seen.values()) == numbered(0, 400)


def test_ids_and_timestamps_across_restarts(make_node, connect):
    node, seen = make_node(), []
    for _ in range(3):
        connect(node).mpub("t", range(50))
        node.restart()
    seen = take_all(node, "t", "ch")
    assert len(seen) == 150 and len({m.id for m in seen}) == 150
    by_id = sorted(seen, key=lambda m: m.id)
    assert [m.timestamp for m in by_id] == sorted(m.timestamp for m in seen)


def test_channels_keep_their_own_progress(make_node, connect, consume):
    node = make_node("-mem-queue-size=10")
    node.create("t", "ahead")
    node.create("t", "behind")
    connect(node).mpub("t", numbered(0, 100))
    node.wait_channel("t", "behind", depth=100)
    with consumer(node, "t", "ahead", 10) as conn:
        done = conn.read_messages(70)
        conn.rdy(0).check_alive()
    node.restart()
    left = take_all(node, "t", "ahead")
    assert bodies({m.id: m for m in done + left}.values()) == numbered(0, 100) and len(left) == 30
    assert bodies(take_all(node, "t", "behind")) == numbered(0, 100)


def test_emptied_queues_stay_empty(make_node, connect):
    node = make_node("-mem-queue-size=5", "-max-bytes-per-file=2000")
    node.create("t", "ch")
    connect(node).mpub("t", numbered(0, 200))
    connect(node).mpub("alone", numbered(0, 200))
    node.wait_channel("t", "ch", depth=200)
    node.must("/channel/empty", topic="t", channel="ch")
    node.must("/topic/empty", topic="alone")
    node.restart()
    assert node.channel("t", "ch")["depth"] == 0 and node.topic("alone")["depth"] == 0
    connect(node).mpub("t", numbered(300, 310))
    assert bodies(take_all(node, "t", "ch")) == numbered(300, 310)


def test_deep_backlog(make_node, connect):
    node = make_node("-mem-queue-size=100", "-max-bytes-per-file=100000")
    producer = connect(node)
    for at in range(0, 20_000, 1000):
        producer.mpub("t", numbered(at, at + 1000))
    start = time.monotonic()
    node.restart()
    assert time.monotonic() - start < 5
    assert node.topic("t")["depth"] == 20_000
    assert bodies(take_all(node, "t", "ch")) == numbered(0, 20_000)


# --- shutdown


@pytest.mark.parametrize("sig", [signal.SIGTERM, signal.SIGINT])
def test_signals_end_the_server(make_node, connect, sig):
    node = make_node()
    conn = connect(node)
    conn.sub("t", "ch").rdy(1)
    start = time.monotonic()
    assert node.stop(sig=sig) == 0
    assert time.monotonic() - start < 5
    conn.expect_closed(1)


def test_shutdown_under_load(make_node, connect):
    """Every publish that was confirmed before the end is there after the restart."""
    node = make_node("-mem-queue-size=50")
    node.create("t", "ch")
    conn, confirmed = connect(node), 0
    conn.send(b"".join(b"PUB t\n" + struct.pack(">i", 6) + b for b in numbered(0, 3000)))
    for _ in range(500):
        conn.expect_ok()
        confirmed += 1
    node.proc.send_signal(signal.SIGTERM)
    try:
        while conn.read_frame(5).data == b"OK":
            confirmed += 1
    except Exception:
        pass
    assert node.wait_exit() == 0
    node.start()
    got = bodies(take_all(node, "t", "ch"))
    assert len(got) >= confirmed
    assert got[:confirmed] == numbered(0, confirmed)


@pytest.mark.either("the reference waits for a connection that never sent its magic; it must at least end after that")
def test_silent_connection_at_shutdown(make_node, connect):
    node = make_node()
    silent = connect(node, magic=None)
    node.http("GET", "/ping")
    node.proc.send_signal(signal.SIGTERM)
    time.sleep(0.3)
    silent.close()
    assert node.wait_exit(5) == 0


# --- crash


def test_kill_keeps_synced_messages(make_node, connect):
    node = make_node(DISK, "-sync-every=1")
    connect(node).mpub("t", numbered(0, 100))
    node.kill()
    node.start()
    assert bodies({m.id: m for m in take_all(node, "t", "ch")}.values()) == numbered(0, 100)


@pytest.mark.either("messages only in memory may be lost or kept, and finished ones may come again")
def test_kill_invents_nothing(make_node, connect):
    node = make_node("-mem-queue-size=10", "-sync-every=1")
    node.create("t", "ch")
    connect(node).mpub("t", numbered(0, 60))
    node.wait_channel("t", "ch", depth=60)
    with consumer(node, "t", "ch", 5) as conn:
        done = conn.read_messages(20)
        conn.rdy(0).check_alive()
    node.restart(hard=True)
    left = take_all(node, "t", "ch")
    assert set(bodies(left)) <= set(numbered(0, 60))
    assert len({m.id for m in left} | {m.id for m in done}) >= 45


def test_kill_keeps_topics_and_channels(make_node):
    node = make_node()
    node.create("t", "ch")
    node.must("/channel/pause", topic="t", channel="ch")
    node.restart(hard=True)
    assert node.channel("t", "ch")["paused"] is True


def test_publishing_goes_on_after_a_kill(make_node, connect):
    node = make_node(DISK, "-sync-every=1")
    connect(node).mpub("t", numbered(0, 50))
    node.restart(hard=True)
    with Conn(node) as conn:
        conn.mpub("t", numbered(1000, 1020))
        conn.mpub("new", numbered(0, 20))
    got = take_all(node, "t", "ch")
    assert sorted(set(bodies(got))) == numbered(0, 50) + numbered(1000, 1020)
    assert bodies(take_all(node, "new", "ch")) == numbered(0, 20)


@pytest.mark.either("messages consumed shortly before a kill may come again")
def test_kill_while_consuming(make_node, connect):
    node = make_node(DISK, "-sync-every=1", "-max-bytes-per-file=5000")
    node.create("t", "ch")
    connect(node).mpub("t", numbered(0, 300))
    node.wait_channel("t", "ch", depth=300)
    conn = consumer(node, "t", "ch", 5)
    done = conn.read_messages(150)
    node.kill()
    conn.close()
    node.start()
    left = take_all(node, "t", "ch")
    assert set(bodies(left)) <= set(numbered(0, 300))
    assert len({m.id for m in done + left}) >= 300 - 6  # at most what was in flight is lost


# --- data path


def test_data_path_is_locked(make_node):
    node = make_node()
    second = make_node("-data-path=" + node.data_path, start=False)
    assert second.start_fails() == 1
    assert node.get("/ping").body == b"OK"
    node.stop()
    second.start()
    assert second.get("/ping").body == b"OK"


def test_lock_is_released_by_a_kill(make_node):
    node = make_node()
    node.kill()
    other = make_node("-data-path=" + node.data_path)
    assert other.get("/ping").body == b"OK"


def test_missing_data_path_is_fatal(tmp_path):
    code, _ = run_server(
        "-data-path=%s" % (tmp_path / "nothing"), "-tcp-address=127.0.0.1:0", "-http-address=127.0.0.1:0"
    )
    assert code == 1


def test_restart_on_the_same_ports(make_node, connect):
    node = make_node()
    conn = connect(node)
    conn.sub("t", "ch").rdy(1)
    ports = node.tcp_port, node.http_port
    node.restart(keep_ports=True)
    assert (node.tcp_port, node.http_port) == ports
    connect(node).check_alive()


# --- nsqd's own files (optional)


@pytest.mark.diskformat
def test_takes_over_a_data_folder_of_nsqd(make_node):
    node = make_node(start=False)
    record = struct.pack(">qH", 1_600_000_000_000_000_000, 3) + b"00aa11bb22cc33dd" + b"from nsqd"
    with open(os.path.join(node.data_path, "nsqd.dat"), "w") as out:
        json.dump(
            {
                "topics": [
                    {"name": "t", "paused": False, "channels": [{"name": "ch", "paused": True}]},
                    {"name": "empty", "paused": True, "channels": None},
                ],
                "version": "1.3.0",
            },
            out,
        )
    with open(os.path.join(node.data_path, "t:ch.diskqueue.000000.dat"), "wb") as out:
        out.write(struct.pack(">i", len(record)) + record)
    with open(os.path.join(node.data_path, "t:ch.diskqueue.meta.dat"), "w") as out:
        out.write(f"1\n0,0\n0,{len(record) + 4}\n")
    node.start()
    assert node.topic("empty")["paused"] is True
    chan = node.channel("t", "ch")
    assert (chan["paused"], chan["depth"], chan["backend_depth"]) == (True, 1, 1)
    node.must("/channel/unpause", topic="t", channel="ch")
    (msg,) = take_all(node, "t", "ch")
    assert msg == (1_600_000_000_000_000_000, 4, b"00aa11bb22cc33dd", b"from nsqd")


@pytest.mark.diskformat
def test_leaves_a_data_folder_nsqd_can_read(make_node, connect):
    node = make_node(DISK)
    node.create("t", "ch")
    node.must("/channel/pause", topic="t", channel="ch")
    connect(node).mpub("t", [b"one", b"two"])
    node.wait_channel("t", "ch", depth=2)
    node.stop()
    with open(os.path.join(node.data_path, "nsqd.dat")) as meta:
        assert json.load(meta)["topics"] == [
            {"name": "t", "paused": False, "channels": [{"name": "ch", "paused": True}]}
        ]
    with open(os.path.join(node.data_path, "t:ch.diskqueue.meta.dat")) as meta:
        assert meta.read() == f"2\n0,0\n0,{2 * (4 + 26 + 3)}\n"
    with open(os.path.join(node.data_path, "t:ch.diskqueue.000000.dat"), "rb") as data:
        content = data.read()
    assert len(content) == 66 and content[:4] == struct.pack(">i", 29) and content.endswith(b"two")


def test_metadata_that_is_broken_is_fatal_or_survived(make_node):
    node = make_node(start=False)
    with open(os.path.join(node.data_path, "nsqd.dat"), "w") as out:
        out.write("{not json")
    try:
        node.start()
    except StartError:
        assert node.proc.returncode == 1
