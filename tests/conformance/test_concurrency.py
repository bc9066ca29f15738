"""Many clients at once: nothing lost, nothing doubled, nobody blocked."""

import collections
import hashlib
import os
import random
import socket
import threading
import time

import pytest
from harness import Conn, Timeout, consumer, mpub_body, sized, unique, wait_until


def run_all(*workers, timeout=60):
    """Run the functions in threads; raise the first of their errors."""
    errors = []

    def guard(work):
        try:
            work()
        except BaseException as err:
            errors.append(err)

    threads = [threading.Thread(target=guard, args=(work,), daemon=True) for work in workers]
    for thread in threads:
        thread.start()
    end = time.monotonic() + timeout
    for thread in threads:
        thread.join(max(0.1, end - time.monotonic()))
    if errors:
        raise errors[0]
    assert not any(thread.is_alive() for thread in threads), f"still running after {timeout} s"


def digest(bodies):
    total = 0
    for body in bodies:
        total ^= int.from_bytes(hashlib.sha256(body).digest()[:8], "big")
    return total


class Crowd:
    """Producers and consumers of one channel; every message is unique."""

    def __init__(self, node, topic, channel, producers, consumers, each, rdy=20, size=0, how="pub"):
        self.node, self.topic, self.channel, self.how, self.each = node, topic, channel, how, each
        self.total, self.rdy, self.size = producers * each, rdy, size
        self.sent, self.got, self.lock = [], collections.Counter(), threading.Lock()
        self.done = threading.Event()
        self.workers = [lambda n=n: self.produce(n) for n in range(producers)] + [self.consume] * consumers

    def produce(self, who):
        bodies = [b"%d/%d " % (who, n) + os.urandom(4).hex().encode() * (self.size // 8) for n in range(self.each)]
        with Conn(self.node, timeout=30) as conn:
            if self.how == "pub":
                for body in bodies:
                    conn.pub(self.topic, body)
            elif self.how == "pipeline":
                conn.send(b"".join(b"PUB %s\n" % self.topic.encode() + sized(b) for b in bodies))
                for _ in bodies:
                    conn.expect_ok()
            elif self.how == "mpub":
                for at in range(0, len(bodies), 50):
                    conn.mpub(self.topic, bodies[at : at + 50])
            else:
                for at in range(0, len(bodies), 50):
                    self.node.must("/mpub", mpub_body(bodies[at : at + 50]), topic=self.topic, binary="true")
        with self.lock:
            self.sent += bodies

    def consume(self):
        with consumer(self.node, self.topic, self.channel, self.rdy) as conn:
            while not self.done.is_set():
                try:
                    msg = conn.read_message(0.1)
                except Timeout:
                    continue
                conn.fin(msg.id)
                with self.lock:
                    self.got[msg.body] += 1
                    if len(self.got) == self.total:
                        self.done.set()
            conn.rdy(0).check_alive()

    def check(self):
        try:
            run_all(*self.workers)
        finally:
            self.done.set()
        assert len(self.sent) == self.total
        assert set(self.got) == set(self.sent)
        assert digest(self.got) == digest(self.sent)
        assert max(self.got.values()) == 1
        chan = self.node.wait_channel(self.topic, self.channel, depth=0, in_flight_count=0)
        assert chan["message_count"] == self.total and chan["timeout_count"] == 0


def reader(node, topic, channel, seen, lock, total, rdy=20):
    """Finishes messages into the counter seen until there are total different ones (or too much time has gone)."""
    end = time.monotonic() + 50
    with consumer(node, topic, channel, rdy) as conn:
        while len(seen) < total and time.monotonic() < end:
            try:
                msg = conn.read_message(0.1)
            except Timeout:
                continue
            conn.fin(msg.id)
            with lock:
                seen[msg.body] += 1
        conn.rdy(0).check_alive()


def test_20_producers_and_20_consumers(node, topic):
    node.create(topic, "ch")
    Crowd(node, topic, "ch", 20, 20, 400).check()


@pytest.mark.parametrize("how", ["pipeline", "mpub", "http"])
def test_ways_of_publishing(node, topic, how):
    node.create(topic, "ch")
    Crowd(node, topic, "ch", 5, 5, 400, how=how).check()


def test_crowd_on_disk(make_node):
    node = make_node("-mem-queue-size=0", "-max-bytes-per-file=65536")
    node.create("t", "ch")
    Crowd(node, "t", "ch", 8, 8, 150, size=200).check()


def test_large_bodies(node, topic):
    node.create(topic, "ch")
    Crowd(node, topic, "ch", 4, 4, 10, rdy=2, size=500_000).check()


def test_every_channel_sees_every_message(node, topic):
    for channel in "abc":
        node.create(topic, channel)
    got = {channel: set() for channel in "abc"}

    def read(channel):
        with consumer(node, topic, channel, 100) as conn:
            got[channel].update(m.body for m in conn.read_messages(1000, timeout=30))

    def write(who):
        with Conn(node) as conn:
            for n in range(100):
                conn.pub(topic, f"{who}/{n}")

    run_all(*[lambda c=c: read(c) for c in "abc"], *[lambda n=n: write(n) for n in range(10)])
    assert got["a"] == got["b"] == got["c"] == {b"%d/%d" % (p, n) for p in range(10) for n in range(100)}


def test_requeues_under_load(node, connect, topic):
    """Each message is requeued a random number of times; attempts have to agree in the end."""
    total, wanted, final, lock = 500, {}, {}, threading.Lock()
    end = time.monotonic() + 40
    rng = random.Random(5)
    for n in range(total):
        wanted[b"%d" % n] = rng.randrange(3)
    connect(node).mpub(topic, [b"%d" % n for n in range(total)])

    def work():
        with consumer(node, topic, "ch", 10) as conn:
            while len(final) < total and time.monotonic() < end:
                try:
                    msg = conn.read_message(0.1)
                except Timeout:
                    continue
                if msg.attempts <= wanted[msg.body]:
                    conn.req(msg.id, 0)
                else:
                    conn.fin(msg.id)
                    with lock:
                        assert msg.body not in final
                        final[msg.body] = msg.attempts
            conn.rdy(0).check_alive()

    run_all(*[work] * 5)
    assert final == {body: times + 1 for body, times in wanted.items()}
    chan = node.wait_channel(topic, "ch", depth=0, in_flight_count=0)
    assert chan["requeue_count"] == sum(wanted.values())


def test_consumers_come_and_go(warm):
    """Consumers leave with messages in hand; at least once is what is promised."""
    node, topic, channel = warm
    total, seen, lock = 300, set(), threading.Lock()
    end = time.monotonic() + 30
    with Conn(node) as conn:
        conn.mpub(topic, [b"%d" % n for n in range(total)])

    def work():
        while len(seen) < total and time.monotonic() < end:
            with consumer(node, topic, channel, 10) as conn:
                for _ in range(25):
                    try:
                        msg = conn.read_message(0.1)
                    except Timeout:
                        break
                    conn.fin(msg.id)
                    with lock:
                        seen.add(msg.body)

    run_all(*[work] * 4, timeout=40)
    assert seen == {b"%d" % n for n in range(total)}
    node.wait_channel(topic, channel, depth=0, in_flight_count=0, timeout=5)


def stuck_consumer(node, topic, channel):
    """A consumer with a tiny receive buffer that never reads."""
    conn = Conn(node)
    conn.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    conn.sub(topic, channel).rdy(2500)
    return conn


def test_stuck_consumer_does_not_block_other_channels(node, topic):
    stuck = stuck_consumer(node, topic, "stuck")
    try:
        with consumer(node, topic, "quick", 50) as quick, Conn(node) as producer:
            bodies = [b"%04d" % n + bytes(20_000) for n in range(400)]
            for at in range(0, 400, 20):
                producer.mpub(topic, bodies[at : at + 20])
            got = quick.read_messages(400, timeout=20)
            assert {m.body for m in got} == set(bodies)
            producer.check_alive()
    finally:
        stuck.close()


def test_stuck_consumer_does_not_block_its_channel(node, topic):
    stuck = stuck_consumer(node, topic, "ch")
    try:
        with Conn(node) as producer:
            for _ in range(20):
                producer.mpub(topic, [bytes(20_000)] * 20)
            time.sleep(0.3)
            with consumer(node, topic, "ch", 50) as quick:
                producer.mpub(topic, [b"after"] * 20)
                wait_until(lambda: any(m.body == b"after" for m in quick.read_messages(1)), 10, interval=0)
    finally:
        stuck.close()


def test_slow_reader_gets_everything(node, topic):
    bodies = [b"%03d" % n + os.urandom(30_000) for n in range(100)]
    with Conn(node) as producer, consumer(node, topic, "ch", 100) as slow:
        for at in range(0, 100, 10):
            producer.mpub(topic, bodies[at : at + 10])
        for n in range(100):
            if n % 20 == 0:
                time.sleep(0.1)
            msg = slow.read_message(5)
            assert msg.body == bodies[int(msg.body[:3])]
            slow.fin(msg.id)
    node.wait_channel(topic, "ch", depth=0, in_flight_count=0)


def test_connections_opened_at_once(node, topic):
    def work():
        for _ in range(10):
            with Conn(node) as conn:
                conn.identify(client_id="burst")
                conn.pub(topic, b"x")

    run_all(*[work] * 20)
    assert node.topic(topic)["message_count"] == 200


def test_many_topics_and_channels(node):
    names = [unique("many") for _ in range(50)]

    def work(part):
        with Conn(node) as conn:
            for name in part:
                for channel in ("a", "b"):
                    node.create(name, channel)
                conn.mpub(name, [b"1", b"2"])

    run_all(*[lambda p=names[n::5]: work(p) for n in range(5)])
    for name in names:
        node.wait_channel(name, "a", depth=2)
        node.wait_channel(name, "b", depth=2)
        node.must("/topic/delete", topic=name)


def test_create_and_delete_while_publishing(node, topic):
    """Churn on one topic must neither crash the server nor break connections."""
    stop = threading.Event()

    def publish():
        with Conn(node) as conn:
            while not stop.is_set():
                conn.cmd("PUB", topic, body=b"x")
                data = conn.read_reply().data
                assert data == b"OK" or data.startswith(b"E_PUB_FAILED"), data
                if data != b"OK":
                    return

    def churn():
        try:
            for _ in range(30):
                node.post("/topic/create", topic=topic)
                node.post("/channel/create", topic=topic, channel="ch")
                node.get("/stats", format="json")
                node.post("/channel/delete", topic=topic, channel="ch")
                node.post("/topic/delete", topic=topic)
        finally:
            stop.set()

    run_all(publish, publish, churn)
    assert node.get("/ping").body == b"OK"
    with Conn(node) as conn:
        conn.check_alive()


def test_stats_under_load(node, topic):
    stop = threading.Event()

    def look():
        while not stop.is_set():
            assert node.stats()["health"] == "OK"

    def move():
        try:
            with Conn(node) as producer, consumer(node, topic, "ch", 20) as conn:
                for _ in range(10):
                    producer.mpub(topic, range(50))
                    conn.read_messages(50)
        finally:
            stop.set()

    run_all(look, look, move)


def test_pause_toggles_under_load(node, topic):
    total = 2000
    node.create(topic, "ch")
    seen, lock = collections.Counter(), threading.Lock()

    def write():
        with Conn(node) as conn:
            for n in range(total):
                conn.pub(topic, str(n))

    def toggle():
        for _ in range(15):
            for path in ("/channel/pause", "/channel/unpause", "/topic/pause", "/topic/unpause"):
                node.must(path, topic=topic, **({"channel": "ch"} if "channel" in path else {}))

    run_all(write, toggle, *[lambda: reader(node, topic, "ch", seen, lock, total)] * 3)
    assert set(seen) == {b"%d" % n for n in range(total)} and max(seen.values()) == 1


def test_subscribers_racing_to_create_a_channel(node, topic):
    conns, lock = [], threading.Lock()

    def join():
        conn = Conn(node)
        conn.sub(topic, "ch").rdy(1)
        with lock:
            conns.append(conn)

    try:
        run_all(*[join] * 30)
        assert node.channel(topic, "ch")["client_count"] == 30
        assert len(node.topic(topic)["channels"]) == 1
    finally:
        for conn in conns:
            conn.close()
