"""to_nsq: standard input into a topic."""

import time

import pytest
from harness import unique, wait_until
from toolkit import PORTS


@pytest.fixture
def publish(run, node):
    """publish(data, *flags) -> the bodies that arrived, sorted; the tool must succeed."""

    def go(data, *flags):
        topic = unique("in")
        node.create(topic, "c")
        done = run("to_nsq", "-topic=" + topic, "-nsqd-tcp-address=" + node.tcp, *flags, stdin=data)
        assert done.code == 0 and done.out == b"", done.err
        return node.read(topic, "c", node.channel(topic, "c")["message_count"])

    return go


def test_publishes_each_line(publish):
    assert publish(b"one\ntwo words\n\xff\x00\n") == [b"one", b"two words", b"\xff\x00"]


def test_skips_empty_lines(publish):
    assert publish(b"\na\n\n\nb\n\n") == [b"a", b"b"]


def test_keeps_blanks_and_carriage_returns(publish):
    assert publish(b" \n a \r\n") == [b" ", b" a \r"]


@pytest.mark.upstream_bug("the last byte of a last line without newline is lost")
def test_publishes_a_last_line_without_newline(publish):
    assert publish(b"first\nlast") in ([b"first", b"last"], [b"first", b"las"])


def test_delimiter_splits_instead_of_newline(publish):
    assert publish(b"a\nb;;c;", "-delimiter=;") == [b"a\nb", b"c"]


def test_everything_is_published_when_it_ends(publish):
    lines = [b"line %04d" % i for i in range(3000)]
    assert publish(b"\n".join(lines) + b"\n") == lines


def test_every_node_named_gets_every_line(run, cluster, topic):
    done = run(
        "to_nsq", "-topic=" + topic, *["-nsqd-tcp-address=" + node.tcp for node in cluster.nodes], stdin=b"a\nb\n"
    )
    assert done.code == 0
    assert [node.topic(topic)["message_count"] for node in cluster.nodes] == [2, 2]


def test_a_line_is_published_while_the_input_stays_open(tool, node, topic):
    """tail -f file | to_nsq"""
    feed = tool("to_nsq", "-topic=" + topic, "-nsqd-tcp-address=" + node.tcp, stdin="pipe")
    for count in (1, 2):
        feed.stdin.write(b"live\n")
        feed.stdin.flush()
        wait_until(lambda count=count: (node.topic(topic) or {}).get("message_count") == count, 5)
    feed.stdin.close()
    assert feed.wait() == 0


@pytest.mark.either("1 if the node's answer to the last record was still on its way")
def test_a_signal_ends_it_although_the_input_stays_open(tool, node, topic):
    feed = tool("to_nsq", "-topic=" + topic, "-nsqd-tcp-address=" + node.tcp, stdin="pipe")
    feed.stdin.write(b"x\n")
    feed.stdin.flush()
    node.wait_topic(topic, message_count=1)
    assert feed.stop(timeout=5) in (0, 1)


def test_rate_limits_messages_per_second(publish):
    began = time.monotonic()
    assert len(publish(b"x\n" * 15, "-rate=20")) == 15
    assert 0.5 < time.monotonic() - began < 3


def test_no_input_publishes_nothing(run, node, topic):
    done = run("to_nsq", "-topic=" + topic, "-nsqd-tcp-address=" + node.tcp)
    assert done.code == 0 and node.topic(topic) is None


def test_fails_when_the_node_is_down(run, topic):
    done = run("to_nsq", "-topic=" + topic, "-nsqd-tcp-address=" + PORTS.closed_address(), stdin=b"x\n")
    assert done.code == 1 and "refused" in done.err


def test_fails_at_a_message_that_the_node_refuses(run, node, topic):
    done = run(
        "to_nsq", "-topic=" + topic, "-nsqd-tcp-address=" + node.tcp, stdin=b"ok\n" + b"x" * 1048577 + b"\nnever\n"
    )
    assert done.code == 1 and "too big" in done.err
    assert node.topic(topic)["message_count"] == 1
