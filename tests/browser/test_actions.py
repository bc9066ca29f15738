"""Every action, as a person does it, and what becomes of it on each node."""

import re

import pytest
from cluster import Consumer, wait


@pytest.fixture
def topic(cluster, request):
    """A topic of this test alone, with 5 messages in each of two channels on every node."""
    name = re.sub(r"\W", "-", request.node.name)
    for node in cluster.nodes:
        node.ask("/topic/create", b"", topic=name)
        node.ask("/channel/create", b"", topic=name, channel="billing")
        node.ask("/channel/create", b"", topic=name, channel="audit")
    cluster.publish(name, 5)
    return name


def everywhere(cluster, topic, is_so, what):
    """Waits until `is_so` holds for the topic on each node; `None` is a topic that a node does not have."""
    wait(lambda: all(is_so(node.topics().get(topic)) for node in cluster.nodes), f"on every node: {topic} {what}")


def test_create(cluster, browser):
    browser.open(cluster.nodes[0], "/lookup")
    browser.focus("Topic")
    browser.type("new.topic")
    browser.focus("Channel, if it needs one")
    browser.type("first")
    browser.press("Create")
    browser.shows("new.topic", "Created.")
    # A topic comes to a node with its first message, and finds its channels there.
    cluster.publish("new.topic")
    everywhere(cluster, "new.topic", lambda found: set(found["channels"]) == {"first"}, "has the channel")
    browser.open(cluster.nodes[0], "/topics/new.topic")
    browser.focus("New channel")
    browser.type("second_2#ephemeral")
    browser.press("Create")
    browser.shows("Created.", "second_2#ephemeral")
    everywhere(cluster, "new.topic", lambda found: len(found["channels"]) == 2, "has both channels")


def test_a_wrong_name_goes_nowhere(cluster, browser):
    browser.open(cluster.nodes[0], "/lookup")
    browser.focus("Topic")
    browser.type("no spaces")
    browser.press("Create")
    assert browser.run("return document.querySelector('#topic:invalid').validity.patternMismatch")
    assert browser.heading() == "Every node is a lookup"


@pytest.mark.parametrize("channel", [None, "billing"], ids=["topic", "channel"])
def test_pause(cluster, topic, browser, channel):
    def is_paused(found):
        return (found["channels"][channel] if channel else found)["paused"]

    browser.open(cluster.nodes[0], f"/topics/{topic}/{channel or ''}".rstrip("/"))
    browser.press("Pause")
    browser.shows("Paused on every node.", "paused")
    everywhere(cluster, topic, is_paused, "is paused")
    browser.press("End the pause")
    browser.shows("Delivers again on every node.")
    everywhere(cluster, topic, lambda found: not is_paused(found), "is not paused")


def test_empty_topic(cluster, browser):
    # Without a channel the topic itself holds messages.
    cluster.publish("held", 5)
    browser.open(cluster.nodes[0], "/topics/held")
    browser.press("Empty the topic\N{HORIZONTAL ELLIPSIS}")
    browser.shows("Drops the 15 messages that the topic holds.")
    browser.press("Empty it")
    browser.shows("Emptied on every node.")
    everywhere(cluster, "held", lambda found: found["depth"] == 0, "is empty")


def test_empty_channel(cluster, topic, browser):
    browser.open(cluster.nodes[0], f"/topics/{topic}/billing")
    browser.press("Empty the channel\N{HORIZONTAL ELLIPSIS}")
    browser.shows("Drops the 15 messages that wait")
    browser.press("Empty it")
    browser.shows("Emptied on every node.")
    everywhere(cluster, topic, lambda found: [found["channels"][name]["depth"] for name in ("billing", "audit")]
               == [0, 5], "has an empty channel, and one that is as it was")


def test_delete_channel(cluster, topic, browser):
    browser.open(cluster.nodes[0], f"/topics/{topic}/billing")
    browser.press("Delete the channel\N{HORIZONTAL ELLIPSIS}")
    browser.press("Delete it")
    browser.shows(topic, "Deleted on every node that had it.", "1 channel")
    everywhere(cluster, topic, lambda found: set(found["channels"]) == {"audit"}, "has one channel")


def test_delete_topic(cluster, topic, browser):
    browser.open(cluster.nodes[0], f"/topics/{topic}")
    browser.press("Delete the topic\N{HORIZONTAL ELLIPSIS}")
    browser.press("Delete it")
    browser.shows("Deleted on every node that had it.")
    assert topic not in browser.text()
    everywhere(cluster, topic, lambda found: found is None, "is gone")


def test_tombstone(cluster, topic, browser):
    loser, *others = cluster.nodes
    browser.open(cluster.nodes[1], f"/topics/{topic}")
    browser.press(f"Take {topic} off {loser.http}\N{HORIZONTAL ELLIPSIS}")
    browser.press("Take it off")
    browser.shows("Taken from the node.")
    assert topic not in browser.text()
    wait(lambda: topic not in loser.topics(), "the topic is gone from the node")
    assert all(topic in node.topics() for node in others)
    browser.open(cluster.nodes[1], f"/topics/{topic}")
    browser.shows("2 nodes")


def test_a_question_can_be_left_without_an_answer(cluster, topic, browser):
    browser.open(cluster.nodes[0], f"/topics/{topic}")
    browser.press("Delete the topic\N{HORIZONTAL ELLIPSIS}")
    browser.shows("This cannot be undone.")
    browser.press("Delete the topic\N{HORIZONTAL ELLIPSIS}")
    browser.wait(lambda: "This cannot be undone." not in browser.text(), "folds the question")
    assert all(topic in node.topics() for node in cluster.nodes)


def test_what_a_client_calls_itself_stays_text(cluster, topic, browser):
    odd = "<script>document.title = 'run'</script><img src=/x onerror=\"document.title = 'run'\"> & '"
    consumer = Consumer(cluster.nodes[0], topic, "billing", client_id=odd, user_agent=odd, hostname=odd)
    browser.open(cluster.nodes[0], f"/topics/{topic}/billing")
    assert browser.text().count(odd) == 3
    assert "run" not in browser.run("return document.title")
    consumer.close()
