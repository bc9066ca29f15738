"""Publishing to a gateway: its own node stores the messages, or another one if that node may not."""

import pytest
from support import wait_until


@pytest.mark.fair
def test_publishes_are_answered_in_order_and_all_stored(cluster, connect, topic):
    client = connect(cluster.gateway())
    client.cmd("PUB", topic, body=b"a")
    client.cmd("DPUB", topic, 50, body=b"b")
    client.pub(topic, b"c")
    client.expect_ok().expect_ok()
    client.mpub(topic, [b"d", b"e"])
    wait_until(lambda: sum(found["message_count"] for node in set(cluster.nodes) if (found := node.topic(topic))) == 5)


@pytest.mark.fair
def test_a_bad_publish_gets_the_same_error_as_from_a_node(cluster, connect, topic):
    for words, body in [(("PUB", "no!"), b"x"), (("PUB", topic), b""), (("DPUB", topic, -1), b"x")]:
        direct, client = connect(cluster.nodes[0]), connect(cluster.gateway())
        for conn in (direct, client):
            conn.cmd(*words, body=body)
        assert client.read_reply() == direct.read_reply()
        client.expect_closed()


@pytest.mark.node
def test_the_node_of_the_gateway_stores_what_it_gets(cluster, connect, topic):
    connect(cluster.gateway(1)).mpub(topic, [b"a", b"b"])
    assert [node.topic(topic) and node.topic(topic)["message_count"] for node in cluster.nodes] == [None, 2, None]


@pytest.mark.node
def test_publishes_go_on_while_the_node_of_the_gateway_drains(make_cluster, connect, consume):
    cluster = make_cluster()
    client, reader = connect(cluster.gateway()), consume(cluster.gateway(1), "t", rdy=50)
    client.pub("t", b"0")
    cluster.nodes[0].must("/drain")
    for number in range(1, 20):
        client.pub("t", str(number))
    assert sorted(int(message.body) for message in reader.read_messages(20)) == list(range(20))
    assert cluster.nodes[0].topic("t")["message_count"] == 1
