"""Messages over HTTP, at any node."""

import socket
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import answer, surface, take, wait_until

pytestmark = pytest.mark.node


def test_a_message_of_any_node_is_taken_and_finished_at_any_node(cluster, topic):
    cluster.publish(2, topic, "hello")
    (message,) = take(cluster.nodes[0], topic).messages
    assert (message["body"], message["attempts"]) == ("hello", 1)
    assert cluster.counts(topic) == (0, 1, 0)
    assert answer(cluster.nodes[1], surface.FINISH, message["receipt"]).status == 200
    assert cluster.counts(topic) == (0, 0, 0)


def test_no_more_is_taken_than_was_asked_for(cluster, topic):
    take(cluster.nodes[0], topic)
    for node in range(3):
        cluster.publish(node, topic, *"abcde")
    wait_until(lambda: cluster.counts(topic)[0] == 15)
    assert len(take(cluster.nodes[0], topic, count=7).messages) == 7
    assert cluster.counts(topic) == (8, 7, 0)


def test_an_empty_channel_answers_with_no_messages_at_the_end_of_the_wait(cluster, topic):
    began = time.monotonic()
    assert take(cluster.nodes[0], topic).messages == []
    assert time.monotonic() - began < 0.5
    assert take(cluster.nodes[0], topic, wait="1s").messages == []
    assert 1.4 < time.monotonic() - began + 0.5 < 3


def test_a_waiting_take_returns_as_soon_as_any_node_has_a_message(cluster, topic):
    take(cluster.nodes[0], topic)
    with ThreadPoolExecutor() as pool:
        taking = pool.submit(take, cluster.nodes[0], topic, wait="15s", count=10)
        time.sleep(0.5)
        began = time.monotonic()
        cluster.publish(1, topic, "now")
        assert taking.result().bodies() == ["now"]
        assert time.monotonic() - began < 1


def test_a_take_that_was_given_up_takes_nothing(cluster, topic):
    take(cluster.nodes[0], topic)
    with socket.create_connection(("127.0.0.1", cluster.nodes[0].http_port)) as sock:
        sock.sendall(
            b"POST %s?topic=%s&channel=ch&wait=15s HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n\r\n"
            % (surface.TAKE.encode(), topic.encode())
        )
        time.sleep(0.5)
    time.sleep(0.2)
    cluster.publish(1, topic, "still here")
    time.sleep(0.3)
    assert cluster.counts(topic) == (1, 0, 0)
    assert take(cluster.nodes[2], topic).messages[0]["attempts"] == 1


def test_a_message_given_back_comes_after_its_delay_and_ends_a_wait(cluster, topic):
    cluster.publish(1, topic, "later")
    (receipt,) = take(cluster.nodes[0], topic).receipts()
    began = time.monotonic()
    assert answer(cluster.nodes[2], surface.REQUEUE, receipt, delay="1s").status == 200
    assert take(cluster.nodes[0], topic, wait="15s").messages[0]["attempts"] == 2
    assert 0.9 < time.monotonic() - began < 3


def test_a_receipt_is_worth_nothing_once_its_time_is_over(cluster, topic):
    cluster.publish(1, topic, "slow")
    (old,) = take(cluster.nodes[0], topic, timeout="1s").receipts()
    (new,) = take(cluster.nodes[0], topic, wait="10s").receipts()
    refused = answer(cluster.nodes[0], surface.FINISH, old)
    assert (refused.status, refused.message) == (404, surface.NOT_IN_FLIGHT)
    assert cluster.counts(topic) == (0, 1, 0)
    assert answer(cluster.nodes[0], surface.FINISH, new).status == 200


def test_consumers_over_tcp_and_over_http_share_a_channel(cluster, consume, topic):
    client = consume(cluster.gateway(), topic, rdy=1)
    cluster.publish(2, topic, "a", "b")
    assert {client.read_message().body.decode(), take(cluster.nodes[1], topic, wait="5s").bodies()[0]} == {"a", "b"}


@pytest.mark.parametrize(
    "params, code",
    [
        ({"channel": "c"}, "MISSING_ARG_TOPIC"),
        ({"topic": "t"}, "MISSING_ARG_CHANNEL"),
        ({"topic": "a b", "channel": "c"}, "INVALID_ARG_TOPIC"),
        ({"topic": "t", "channel": "c", "count": surface.COUNT_MAX + 1}, "INVALID_ARG_COUNT"),
        ({"topic": "t", "channel": "c", "wait": "soon"}, "INVALID_ARG_WAIT"),
    ],
)
def test_a_wrong_request_says_what_is_wrong(cluster, params, code):
    reply = cluster.nodes[0].http("POST", surface.TAKE, **params)
    assert (reply.status, reply.message) == (400, code)
