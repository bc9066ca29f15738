"""One connection to a gateway is a consumer of the whole cluster."""

import time

import pytest
from support import wait_until

pytestmark = pytest.mark.fair
NODES = range(3)


def fill(cluster, topic, each=1, nodes=NODES):
    """Gives every node messages, past the gateway.  Returns all bodies."""
    bodies = [(node, b"%d-%d" % (node, number)) for node in nodes for number in range(each)]
    for node, body in bodies:
        cluster.publish(node, topic, body)
    return sorted(body for _, body in bodies)


def bodies(messages):
    return sorted(message.body for message in messages)


def test_messages_of_all_nodes_come_through_one_connection(cluster, consume, topic):
    wanted = fill(cluster, topic, 5)
    assert bodies(consume(cluster.gateway(), topic, rdy=10).read_messages(15)) == wanted


def test_a_finished_message_is_gone_from_its_node(cluster, consume, topic):
    fill(cluster, topic, 2)
    consume(cluster.gateway(), topic, rdy=10).read_messages(6)
    wait_until(lambda: cluster.counts(topic) == (0, 0, 0), what="nothing is left at any node")


def test_a_requeued_message_comes_again_with_its_second_attempt(cluster, consume, topic):
    fill(cluster, topic, nodes=[1])
    client = consume(cluster.gateway(), topic)
    first = client.read_message()
    client.req(first.id)
    again = client.read_message(10)
    assert (again.id, again.body, first.attempts, again.attempts) == (first.id, first.body, 1, 2)


def test_a_requeued_message_waits_for_its_delay(cluster, consume, topic):
    fill(cluster, topic, nodes=[2])
    client = consume(cluster.gateway(), topic)
    client.req(client.read_message().id, 1200)
    client.expect_silence(1.0)
    assert client.read_message(10).attempts == 2


def test_a_message_without_an_answer_comes_again_after_the_clients_own_timeout(cluster, consume, topic):
    fill(cluster, topic, nodes=[1])
    client = consume(cluster.gateway(), topic, msg_timeout=1500)
    client.read_message()
    client.expect_silence(1.2)
    assert client.read_message(15).attempts == 2


def test_touch_keeps_a_message_beyond_its_timeout(cluster, consume, topic):
    fill(cluster, topic, nodes=[1])
    client = consume(cluster.gateway(), topic, msg_timeout=2000)
    message = client.read_message()
    for _ in range(6):
        client.expect_silence(1.0)
        client.touch(message.id)
    client.fin(message.id)
    client.expect_silence(0.3)
    assert cluster.counts(topic) == (0, 0, 0)


def test_an_answer_for_a_message_that_is_not_in_hand_is_refused_and_harms_nothing(cluster, consume, topic):
    fill(cluster, topic)
    client = consume(cluster.gateway(), topic)
    message = client.read_message()
    client.fin(message.id)
    for verb in ("FIN", "REQ", "TOUCH"):
        client.cmd(verb, message.id, *([0] if verb == "REQ" else []))
        assert b"failed ID not in flight" in client.expect_error_prefix(f"E_{verb}_FAILED {verb} ")
    client.read_messages(2)


def test_never_more_messages_in_hand_than_rdy(cluster, consume, topic):
    fill(cluster, topic, 5)
    client = consume(cluster.gateway(), topic, rdy=4)
    held = client.read_messages(4, finish=False)
    client.expect_silence(0.5)
    for _ in range(11):
        client.fin(held.pop(0).id)
        held.append(client.read_message())
        client.expect_silence(0.02)


def test_with_rdy_1_every_node_gets_its_turn(cluster, consume, topic):
    wanted = fill(cluster, topic, 10)
    assert bodies(consume(cluster.gateway(), topic, rdy=1).read_messages(30, timeout=15)) == wanted


def test_a_backlog_at_one_node_is_not_held_up_by_idle_nodes(cluster, consume, topic):
    client = consume(cluster.gateway(), topic, rdy=3)
    cluster.nodes[2].must("/mpub", b"\n".join(b"%d" % n for n in range(3000)), topic=topic)
    began = time.monotonic()
    client.read_messages(3000, timeout=20)
    assert time.monotonic() - began < 10


def test_rdy_0_stops_deliveries_until_the_client_wants_more(cluster, consume, topic):
    client = consume(cluster.gateway(), topic, rdy=5)
    client.rdy(0).check_alive()
    time.sleep(0.2)
    wanted = fill(cluster, topic)
    client.expect_silence(0.5)
    assert bodies(client.rdy(5).read_messages(3)) == wanted


def test_after_close_wait_nothing_new_comes_and_answers_still_count(cluster, consume, topic):
    fill(cluster, topic, 2)
    client = consume(cluster.gateway(), topic, rdy=3)
    held = client.read_messages(3, finish=False)
    client.cls()
    held += client.messages  # what was on its way before the answer is the client's
    client.messages.clear()
    assert len(held) == 3
    for message in held:
        client.fin(message.id)
    client.expect_silence(0.5)
    wait_until(lambda: cluster.counts(topic) == (3, 0, 0), what="three finished, three left")


def test_an_answer_sent_right_before_the_end_of_the_connection_counts(cluster, consume, topic):
    fill(cluster, topic)
    client = consume(cluster.gateway(), topic, rdy=3)
    for message in client.read_messages(3, finish=False):
        client.fin(message.id)
    client.close()
    wait_until(lambda: cluster.counts(topic) == (0, 0, 0), what="all three are finished")


def test_messages_of_a_lost_client_go_to_another_one(cluster, consume, topic):
    wanted = fill(cluster, topic)
    lost = consume(cluster.gateway(), topic, rdy=3, msg_timeout=1500)
    lost.read_messages(3, finish=False)
    lost.close()
    assert bodies(consume(cluster.gateway(1), topic, rdy=3).read_messages(3, timeout=20)) == wanted


def test_clients_of_different_gateways_share_a_channel(cluster, consume, topic):
    one, other = (consume(cluster.gateway(index), topic, rdy=2) for index in (0, 1))
    wanted = fill(cluster, topic, 10)
    got = []
    while len(got) < 30:
        got += one.drain(0.1) + other.drain(0.1)
    assert bodies(got) == wanted


def test_the_first_message_of_a_new_topic_reaches_a_client_that_was_there_before(cluster, consume, topic):
    client = consume(cluster.gateway(), topic)
    cluster.publish(2, topic, b"first")
    assert client.read_message(10).body == b"first"


def test_an_ephemeral_channel_ends_with_its_last_client_on_all_nodes(cluster, consume, topic):
    fill(cluster, topic)
    client = consume(cluster.gateway(), topic, "brief#ephemeral", rdy=9)
    client.read_messages(3)
    client.close()

    def channels():
        stats = [node.get("/stats", format="json", topic=topic).json() for node in cluster.nodes]
        return [channel for one in stats for found in one["topics"] for channel in found["channels"]]

    wait_until(lambda: not channels(), what="no node has the channel")


def test_a_large_message_of_any_bytes_arrives_as_it_was(cluster, consume, topic):
    body = bytes(range(256)) * 4096
    cluster.publish(1, topic, body)
    assert consume(cluster.gateway(), topic).read_message(10).body == body


def test_every_node_shows_the_client_by_its_own_name(cluster, consume, topic):
    fill(cluster, topic)
    client = consume(cluster.gateway(), topic, rdy=3, client_id="billing-7", hostname="billing-7.example.net")
    client.read_messages(3)
    for node in cluster.nodes:
        (shown,) = node.channel(topic, "ch")["clients"]
        assert (shown["client_id"], shown["hostname"]) == ("billing-7", "billing-7.example.net")
