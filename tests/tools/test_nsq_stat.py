"""nsq_stat: a table of one channel, summed over the nodes.  Scripts cut its columns by position."""

import signal

import pytest
from harness import consumer, unique, wait_until
from toolkit import PORTS

HEADER = (
    "------rate------+----------------depth----------------+--------------metadata---------------\n"
    "ingress  egress |   total     mem    disk inflt   def |     req     t-o         msgs clients\n"
)
COLUMNS = "ingress egress total mem disk inflt def req t-o msgs clients".split()


def row(line):
    return dict(zip(COLUMNS, map(int, line.replace("|", " ").split()), strict=True))


def direct(nodes, topic, *more):
    return ["-topic=" + topic, "-channel=c", *["-nsqd-http-address=" + node.http_address for node in nodes], *more]


ONCE = ("-count=1", "-interval=20ms")


def test_prints_two_header_lines_and_a_row(run, node, topic):
    node.create(topic, "c")
    node.publish(topic, *"1234567")
    stat = run("nsq_stat", *direct([node], topic, *ONCE))
    assert stat.code == 0 and stat.err == ""
    assert stat.out.decode() == HEADER + (
        "      0       0 |       7       7       0     0     0 |       0       0            7       0\n"
    )


def test_columns_are_those_of_the_channel(run, make_cluster, topic):
    node = make_cluster(1, "-mem-queue-size=5", lookupds=0).nodes[0]
    node.create(topic, "c")
    node.publish(topic, *range(20))
    with consumer(node, topic, "c", rdy=4) as conn:
        first = conn.read_messages(4, finish=False)
        conn.rdy(0)
        conn.req(first[0].id, 60000)
        node.wait_channel(topic, "c", in_flight_count=3, deferred_count=1)
        want = node.channel(topic, "c")
        got = row(run("nsq_stat", *direct([node], topic, *ONCE)).lines[2])
    assert got == {
        "ingress": 0,
        "egress": 0,
        "total": 16,
        "mem": 16 - want["backend_depth"],
        "disk": want["backend_depth"],
        "inflt": 3,
        "def": 1,
        "req": 1,
        "t-o": 0,
        "msgs": 20,
        "clients": 1,
    }
    assert got["disk"] > 0


def test_sums_all_nodes_named(run, cluster, topic):
    cluster.spread(topic, "c", bodies="abc")
    got = row(run("nsq_stat", *direct(cluster.nodes, topic, *ONCE)).lines[2])
    assert (got["total"], got["msgs"]) == (6, 6)


def test_sums_all_nodes_found_by_lookup(run, cluster, topic):
    cluster.spread(topic, "c", bodies="abcd")
    got = row(run("nsq_stat", "-topic=" + topic, "-channel=c", *cluster.lookup_flags, *ONCE).lines[2])
    assert (got["total"], got["msgs"]) == (8, 8)


def test_count_is_the_number_of_rows(run, node, topic):
    node.create(topic, "c")
    assert len(run("nsq_stat", *direct([node], topic, "-count=5", "-interval=10ms")).lines) == 2 + 5


def test_the_header_comes_again_after_24_rows_and_then_every_25(run, node, topic):
    node.create(topic, "c")
    stat = run("nsq_stat", *direct([node], topic, "-count=51", "-interval=1ms"))
    assert [i for i, line in enumerate(stat.lines) if "rate" in line] == [0, 26, 53]


def test_rates_are_per_second(tool, node, topic):
    """40 messages within one interval of half a second are 80 per second; none leaves the queue."""
    node.create(topic, "c")
    stat = tool("nsq_stat", *direct([node], topic, "-interval=500ms"))
    wait_until(lambda: len(stat.lines) == 3, 5)
    node.publish(topic, *range(40))
    rows = wait_until(lambda: len(stat.lines) >= 5 and [row(line) for line in stat.lines[2:]], 5)
    assert sum(r["ingress"] for r in rows) == 80 and sum(r["egress"] for r in rows) == 0


def test_egress_is_what_leaves_the_queue(tool, node, topic):
    node.create(topic, "c")
    node.publish(topic, *range(30))
    stat = tool("nsq_stat", *direct([node], topic, "-interval=500ms"))
    wait_until(lambda: len(stat.lines) == 3, 5)
    node.read(topic, "c", 30)
    rows = wait_until(lambda: len(stat.lines) >= 5 and [row(line) for line in stat.lines[2:]], 5)
    assert sum(r["egress"] for r in rows) == 60 and sum(r["ingress"] for r in rows) == 0


def test_goes_on_until_a_signal_ends_it(tool, node, topic):
    node.create(topic, "c")
    stat = tool("nsq_stat", *direct([node], topic, "-interval=10ms"))
    wait_until(lambda: len(stat.lines) > 10, 5)
    assert stat.stop(signal.SIGINT, timeout=5) == 0


def test_a_missing_channel_is_named(run, node, topic):
    node.create(topic)
    stat = run("nsq_stat", *direct([node], topic, *ONCE))
    assert (stat.code, stat.out) == (1, b"") and "channel(c)" in stat.err and f"topic({topic})" in stat.err


@pytest.mark.parametrize("way", ["direct", "lookup"])
def test_a_missing_topic_is_an_error(run, cluster, way):
    where = cluster.lookup_flags if way == "lookup" else ["-nsqd-http-address=" + cluster.nodes[0].http_address]
    stat = run("nsq_stat", "-topic=" + unique("none"), "-channel=c", *where, *ONCE)
    assert (stat.code, stat.out) == (1, b"") and stat.err


def test_a_node_that_is_down_is_an_error(run, topic):
    stat = run("nsq_stat", "-topic=" + topic, "-channel=c", "-nsqd-http-address=" + PORTS.closed_address(), *ONCE)
    assert (stat.code, stat.out) == (1, b"") and "refused" in stat.err
