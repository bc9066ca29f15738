"""nsq_to_http: each message as an HTTP request."""

import time

import pytest
from harness import wait_until
from toolkit import FAST_RETRY, PORTS


@pytest.fixture
def forward(tool, node, topic):
    """forward(*flags) starts the tool on a channel that exists, and waits until it is connected."""

    def start(*flags):
        node.create(topic, "nsq_to_http")
        new = tool("nsq_to_http", "-topic=" + topic, "-nsqd-tcp-address=" + node.tcp, *FAST_RETRY, *flags)
        node.wait_clients(topic, "nsq_to_http")
        return new

    return start


def done(node, topic, count):
    return node.wait_done(topic, "nsq_to_http", count)


def test_post_carries_the_body(forward, sink, node, topic):
    web = sink()
    forward(f"-post={web.url}/in?key=1")
    node.publish(topic, b"\xff\x00 raw\n")
    [got] = web.wait(1)
    assert (got.method, got.path, got.query, got.body) == ("POST", "/in", {"key": ["1"]}, b"\xff\x00 raw\n")
    assert got.headers["content-type"] == "application/octet-stream"
    assert got.headers["user-agent"].startswith("nsq_to_http v")
    done(node, topic, 1)


def test_get_puts_the_escaped_body_into_the_address(forward, sink, node, topic):
    web = sink()
    forward(f"-get={web.url}/in?m=%s&x=1")
    node.publish(topic, "a b&c=d/é?%")
    [got] = web.wait(1)
    assert (got.method, got.query, got.body) == ("GET", {"m": ["a b&c=d/é?%"], "x": ["1"]}, b"")
    done(node, topic, 1)


def test_content_type_and_headers(forward, sink, node, topic):
    web = sink()
    forward("-post=" + web.url, "-content-type=application/json", "-header=X-Key: a:b", "-header=X-Two:2")
    node.publish(topic, "{}")
    headers = web.wait(1)[0].headers
    assert (headers["content-type"], headers["x-key"], headers["x-two"]) == ("application/json", "a:b", "2")


@pytest.mark.parametrize("status", [200, 201, 204, 299])
def test_post_takes_every_2xx_as_success(forward, sink, node, topic, status):
    web = sink(status)
    forward("-post=" + web.url)
    node.publish(topic, "x")
    assert done(node, topic, 1)["requeue_count"] == 0 and len(web.requests) == 1


@pytest.mark.parametrize("way", ["-post=%s", "-get=%s/?%%s"])
@pytest.mark.parametrize("status", [400, 404, 429, 500, 503])
def test_other_answers_bring_the_message_again(forward, sink, node, topic, way, status):
    answers = iter([status, status])
    web = sink(lambda request: next(answers, 200))
    forward(way % web.url)
    node.publish(topic, "x")
    assert done(node, topic, 1)["requeue_count"] == 2 and len(web.requests) == 3


def test_an_endpoint_that_is_down_keeps_the_message(forward, node, topic):
    forward("-post=http://" + PORTS.closed_address(), "-consumer-opt=max_attempts,0")
    node.publish(topic, "x")
    wait_until(lambda: node.channel(topic, "nsq_to_http")["requeue_count"] > 5, 5)


def test_a_late_answer_counts_as_failure(forward, sink, node, topic):
    waits = iter([1.5])
    web = sink(lambda request: time.sleep(next(waits, 0)) or 200)
    forward("-post=" + web.url, "-http-client-request-timeout=300ms")
    node.publish(topic, "x")
    assert done(node, topic, 1)["requeue_count"] == 1 and len(web.requests) == 2


def test_gives_up_after_max_attempts(forward, sink, node, topic):
    web = sink(500)
    forward("-post=" + web.url, "-consumer-opt=max_attempts,3")
    node.publish(topic, "x")
    done(node, topic, 1)
    assert len(web.requests) == 3


def test_round_robin_shares_equally(forward, sink, node, topic):
    webs = [sink(), sink(), sink()]
    forward(*["-post=" + web.url for web in webs], "-mode=round-robin")
    node.publish(topic, *range(30))
    done(node, topic, 30)
    assert [len(web.requests) for web in webs] == [10, 10, 10]


@pytest.mark.parametrize(
    "mode", [(), ("-mode=hostpool",), ("-mode=epsilon-greedy",)], ids=["default", "hostpool", "epsilon"]
)
def test_each_message_goes_to_one_address_and_around_one_that_fails(forward, sink, node, topic, mode):
    good, bad = sink(), sink(500)
    forward("-post=" + good.url, "-post=" + bad.url, *mode, "-n=1", "-consumer-opt=max_attempts,0")
    node.publish(topic, *range(50))
    done(node, topic, 50)
    assert sorted(map(int, good.bodies)) == list(range(50)) and len(bad.requests) < 25


def test_n_is_the_number_of_requests_at_once(forward, sink, node, topic):
    busy, most = [], []

    def slow(request):
        busy.append(1)
        most.append(len(busy))
        time.sleep(0.05)
        busy.pop()
        return 200

    web = sink(slow)
    forward("-post=" + web.url, "-n=4")
    node.publish(topic, *range(40))
    done(node, topic, 40)
    assert max(most) == 4


def test_sample_forwards_a_part_and_finishes_the_rest(forward, sink, node, topic):
    web = sink()
    forward("-post=" + web.url, "-sample=0.3")
    node.publish(topic, *range(1000))
    done(node, topic, 1000)
    assert 200 < len(web.requests) < 400


def test_finds_nodes_by_lookup(tool, sink, cluster, topic):
    web = sink()
    cluster.spread(topic, "nsq_to_http", bodies=["a", "b"])
    tool("nsq_to_http", "-topic=" + topic, "-post=" + web.url, *cluster.consumer_flags)
    web.wait(4)
    assert sorted(web.bodies) == [b"a", b"a", b"b", b"b"]


def test_a_signal_lets_running_requests_end(forward, sink, node, topic):
    web = sink(lambda request: time.sleep(0.5) or 200)
    tool = forward("-post=" + web.url)
    node.publish(topic, "x")
    web.wait(1)
    assert tool.stop() == 0
    node.wait_done(topic, "nsq_to_http", 1, timeout=2, finished=0)
    assert len(web.requests) == 1
