"""nsq_tail: messages on standard output."""

import os
import signal

import pytest
from harness import unique, wait_until
from toolkit import FAST_LOOKUP, PORTS


def direct(node, topic, *more):
    return ["-topic=" + topic, "-nsqd-tcp-address=" + node.tcp, *more]


def test_prints_each_body_with_a_newline_and_nothing_else(tool, node, topic):
    node.create(topic, "c")
    tail = tool("nsq_tail", *direct(node, topic, "-channel=c"))
    for count, body in enumerate([b"one", b"two words", b"\xff\x00 raw \r", b"a\nb", "grün".encode()], 1):
        node.publish(topic, body)
        node.wait_done(topic, "c", count)
    assert tail.out == b"one\ntwo words\n\xff\x00 raw \r\na\nb\ngr\xc3\xbcn\n"
    assert tail.stop() == 0


def test_shows_a_message_at_once_when_output_is_not_a_terminal(tool, node, topic):
    tail = tool("nsq_tail", *direct(node, topic))
    node.wait_topic(topic)
    node.publish(topic, "now")
    wait_until(lambda: tail.out == b"now\n", 2)


def test_default_channel_is_ephemeral_and_gone_afterwards(tool, node, topic):
    tail = tool("nsq_tail", *direct(node, topic))
    channels = wait_until(lambda: (node.topic(topic) or {}).get("channels"), 5)
    [name] = [channel["channel_name"] for channel in channels]
    digits = name.removeprefix("tail").removesuffix("#ephemeral")
    assert name == f"tail{digits}#ephemeral" and len(digits) == 6 and digits.isdigit()
    assert tail.stop() == 0
    wait_until(lambda: node.topic(topic)["channels"] == [], 5, what="the channel is gone")


def test_finishes_what_it_printed(tool, node, topic):
    node.create(topic, "c")
    node.publish(topic, *range(500))
    tail = tool("nsq_tail", *direct(node, topic, "-channel=c"))
    node.wait_done(topic, "c", 500)
    assert sorted(map(int, tail.lines)) == list(range(500))
    assert node.clients(topic, "c")[0]["finish_count"] == 500


def test_stops_after_n_messages(run, node, topic):
    node.create(topic, "c")
    node.publish(topic, *"abcdefghij")
    tail = run("nsq_tail", *direct(node, topic, "-channel=c", "-n=4"))
    assert tail.code == 0 and len(tail.lines) == 4


@pytest.mark.upstream_bug("it exits before it has finished what it printed, so some of that comes again")
def test_what_n_does_not_show_stays_in_the_channel(run, node, topic):
    node.create(topic, "c")
    node.publish(topic, *"abcdefghij")
    run("nsq_tail", *direct(node, topic, "-channel=c", "-n=4"))
    channel = node.wait_channel(topic, "c", message_count=10, client_count=0)
    assert 6 <= channel["depth"] + channel["in_flight_count"] <= 10


def test_n_waits_for_messages_to_come(tool, node, topic):
    node.create(topic, "c")
    tail = tool("nsq_tail", *direct(node, topic, "-channel=c", "-n=2"))
    node.wait_clients(topic, "c")
    node.publish(topic, "first")
    node.wait_done(topic, "c", 1)
    assert tail.running()
    node.publish(topic, "second")
    assert tail.wait() == 0 and tail.out == b"first\nsecond\n"


def test_print_topic_prefixes_the_topic(run, node, topic):
    node.publish(topic, "body")
    assert run("nsq_tail", *direct(node, topic, "-print-topic", "-n=1")).out == b"%s | body\n" % topic.encode()


def test_follows_several_topics(tool, node):
    topics = [unique("a"), unique("b")]
    tail = tool(
        "nsq_tail",
        *["-topic=" + topic for topic in topics],
        "-channel=c",
        "-print-topic",
        "-nsqd-tcp-address=" + node.tcp,
    )
    for count, topic in enumerate(topics, 1):
        wait_until(lambda topic=topic: node.clients(topic, "c"), 5)
        node.publish(topic, "to " + topic)
        wait_until(lambda count=count: len(tail.lines) == count, 5)
    assert tail.lines == [f"{topic} | to {topic}" for topic in topics]


def test_follows_several_nodes(tool, cluster, topic):
    one, two = cluster.nodes
    tail = tool("nsq_tail", *direct(one, topic, "-nsqd-tcp-address=" + two.tcp, "-channel=c", *FAST_LOOKUP))
    for node, body in ((one, "1"), (two, "2")):
        wait_until(lambda node=node: node.clients(topic, "c"), 5)
        node.publish(topic, body)
    wait_until(lambda: sorted(tail.lines) == ["1", "2"], 5)


def test_finds_every_node_of_the_topic_by_lookup(tool, cluster, topic):
    cluster.spread(topic, "c", bodies=["x", "y"])
    tail = tool("nsq_tail", "-topic=" + topic, "-channel=c", *cluster.consumer_flags)
    wait_until(lambda: sorted(tail.lines) == ["x", "x", "y", "y"], 10)
    assert tail.stop() == 0


def test_waits_for_a_topic_that_does_not_exist_yet(tool, cluster, topic):
    tail = tool("nsq_tail", "-topic=" + topic, "-channel=c", *cluster.consumer_flags)
    wait_until(lambda: "lookup?topic=" + topic in tail.err or tail.err.count("\n") > 1, 5)
    # A lookup of Grapevine has named a node already, which has the topic too.
    cluster.nodes[1].create(topic, "c")
    cluster.nodes[1].publish(topic, "late")
    wait_until(lambda: tail.out == b"late\n", 10)


@pytest.mark.parametrize("sig", [signal.SIGTERM, signal.SIGINT], ids=["TERM", "INT"])
def test_ends_with_success_on_signal(tool, node, topic, sig):
    tail = tool("nsq_tail", *direct(node, topic, "-channel=c"))
    node.wait_topic(topic)
    node.wait_clients(topic, "c")
    assert tail.stop(sig, timeout=5) == 0 and tail.out == b""


def test_max_in_flight_bounds_what_the_node_sends(tool, node, topic):
    tool("nsq_tail", *direct(node, topic, "-channel=c", "-max-in-flight=7"))
    wait_until(lambda: [c["ready_count"] for c in node.clients(topic, "c")] == [7], 5)


def test_asks_for_200_messages_by_default_and_never_for_more_than_n(tool, node, topic):
    tool("nsq_tail", *direct(node, topic, "-channel=all"))
    tool("nsq_tail", *direct(node, topic, "-channel=few", "-n=3"))
    for channel, ready in (("all", 200), ("few", 3)):
        wait_until(
            lambda channel=channel, ready=ready: [c["ready_count"] for c in node.clients(topic, channel)] == [ready], 5
        )


def test_a_reader_that_goes_away_ends_it(tool, node, topic):
    """nsq_tail ... | head -1"""
    node.create(topic, "c")
    read, write = os.pipe()
    tail = tool("nsq_tail", *direct(node, topic, "-channel=c"), stdout=write)
    os.close(write)
    node.publish(topic, "first")
    with os.fdopen(read, "rb", buffering=0) as pipe:
        assert pipe.readline() == b"first\n"
    node.publish(topic, "second")
    assert tail.wait(5) != 0


def test_fails_when_the_named_node_is_down(run, topic):
    tail = run("nsq_tail", "-topic=" + topic, "-nsqd-tcp-address=" + PORTS.closed_address())
    assert tail.code == 1 and tail.out == b"" and "refused" in tail.err
