"""Every action, as a person does it, and what becomes of it on each node."""

import json
import re

import checks
import pytest
from cluster import Consumer, wait
from selenium.webdriver.common.keys import Keys


@pytest.fixture
def topic(cluster, request):
    """A topic of this test alone, with 5 messages in each of two channels on every node."""
    name = re.sub(r"\W", "-", request.node.name)
    for node in cluster.nodes:
        node.create(name, "billing", "audit")
    cluster.publish(name, 5)
    return name


def everywhere(cluster, topic, is_so, what):
    """Waits until `is_so` holds for the topic on each node; `None` is a topic that a node does not have."""
    wait(lambda: all(is_so(node.topics().get(topic)) for node in cluster.nodes), f"on every node: {topic} {what}")


def test_create(cluster, browser):
    browser.open(cluster.nodes[0])
    browser.shows("All is well on 3 nodes.")
    browser.press("New topic…")
    browser.fill("Name of the topic", "new.topic")
    browser.fill("Its first channel (optional)", "first")
    browser.press("Create")
    browser.shows("new.topic", "Created.", "1 channel", "first")
    browser.open(cluster.nodes[0], "/channels")
    browser.wait(lambda: "new.topic/first" in browser.rows(), "lists the channel")
    # A topic comes to a node with its first message, and finds its channels there.
    cluster.publish("new.topic")
    everywhere(cluster, "new.topic", lambda found: set(found["channels"]) == {"first"}, "has the channel")


def test_create_channel(cluster, topic, browser):
    browser.open(cluster.nodes[0], f"/topics/{topic}")
    browser.press("New channel…")
    browser.fill("Name of the channel", "second_2#ephemeral")
    browser.press("Create")
    browser.shows("Created.", "3 channels", "second_2#ephemeral")
    everywhere(cluster, topic, lambda found: "second_2#ephemeral" in found["channels"], "has the new channel")


def test_a_wrong_name_goes_nowhere(cluster, browser):
    browser.open(cluster.nodes[0], "/lookup")
    browser.press("New topic…")
    browser.fill("Name of the topic", "no spaces")
    browser.press("Create")
    assert browser.run("return document.querySelector('#topic:invalid').validity.patternMismatch")
    assert browser.heading() == "Every node answers lookups"


@pytest.mark.parametrize("channel", [None, "billing"], ids=["topic", "channel"])
def test_pause(cluster, topic, browser, channel):
    def is_paused(found):
        return (found["channels"][channel] if channel else found)["paused"]

    browser.open(cluster.nodes[0], f"/topics/{topic}/{channel or ''}".rstrip("/"))
    browser.press("Pause")
    browser.shows("Paused on every node.", "paused")
    everywhere(cluster, topic, is_paused, "is paused")
    browser.press("Resume")
    browser.shows("Resumed on every node.")
    everywhere(cluster, topic, lambda found: not is_paused(found), "is not paused")


def test_empty_topic(cluster, browser):
    # Without a channel the topic itself holds messages.
    cluster.publish("held", 5)
    browser.open(cluster.nodes[0], "/topics/held")
    assert browser.figure("Waiting") == "15"
    browser.press("Empty the topic…")
    browser.shows("Drops 15 messages that the topic holds")
    browser.press("Empty it")
    browser.shows("Emptied on every node.")
    everywhere(cluster, "held", lambda found: found["depth"] == 0, "is empty")


def test_empty_channel(cluster, topic, browser):
    browser.open(cluster.nodes[0], f"/topics/{topic}/billing")
    browser.press("Empty the channel…")
    browser.shows("Drops 15 waiting")
    browser.press("Empty it")
    browser.shows("Emptied on every node.")
    everywhere(cluster, topic, lambda found: [found["channels"][name]["depth"] for name in ("billing", "audit")]
               == [0, 5], "has an empty channel, and one that is as it was")


def test_delete_channel(cluster, topic, browser):
    browser.open(cluster.nodes[0], f"/topics/{topic}/billing")
    browser.press("Delete the channel…")
    browser.press("Delete it")
    browser.shows(topic, "Deleted on every node that had it.", "1 channel")
    everywhere(cluster, topic, lambda found: set(found["channels"]) == {"audit"}, "has one channel")


def test_delete_topic(cluster, topic, browser):
    browser.open(cluster.nodes[0], f"/topics/{topic}")
    browser.press("Delete the topic…")
    browser.shows("30 unfinished messages")
    browser.press("Delete it")
    browser.shows("Deleted on every node that had it.")
    assert topic not in browser.rows()
    everywhere(cluster, topic, lambda found: found is None, "is gone")


def test_tombstone(cluster, topic, browser):
    loser, *others = cluster.nodes
    browser.open(cluster.nodes[1], f"/topics/{topic}")
    browser.press(f"Delete here ({topic} on {loser.http})…")
    browser.press("Delete it on this node")
    browser.shows("Deleted on that node.")
    assert topic not in browser.rows()
    wait(lambda: topic not in loser.topics(), "the topic is gone from the node")
    assert all(topic in node.topics() for node in others)
    browser.open(cluster.nodes[1], f"/topics/{topic}")
    browser.shows("2 nodes")


def test_a_question_can_be_left_without_an_answer(cluster, topic, browser):
    browser.open(cluster.nodes[0], f"/topics/{topic}")
    browser.press("Delete the topic…")
    browser.shows("This cannot be undone.")
    browser.press("Delete the topic…")
    assert "This cannot be undone." not in browser.text()
    browser.press("Delete the topic…")
    browser.press("Empty the topic…")
    assert browser.all("details[open] > summary") == ["Empty…"]
    browser.type(Keys.ESCAPE)
    assert not browser.all("details[open]")
    assert all(topic in node.topics() for node in cluster.nodes)


def test_what_a_client_calls_itself_stays_text(cluster, topic, browser):
    odd = "<script>document.title = 'run'</script><img src=/x onerror=\"document.title = 'run'\"> & '"
    consumer = Consumer(cluster.nodes[0], topic, "billing", client_id=odd, user_agent=odd, hostname=odd)
    browser.open(cluster.nodes[0], f"/topics/{topic}/billing")
    assert browser.text().count(odd) == 3
    assert "run" not in browser.run("return document.title")
    consumer.close()


def test_replay_says_what_it_would_drop_and_keeps_a_wrong_input(cluster, topic, browser):
    def preview(place, *texts):
        browser.fill("Replay from", place, Keys.ENTER)
        browser.shows(f"from {place}?", *texts)
        assert browser.run("return document.querySelector('label [name=to]').value") == place

    browser.open(cluster.nodes[0], f"/topics/{topic}/billing")
    browser.press("Replay…")
    preview("soon", "neither a time nor the id")
    preview("2200-01-01 08:00", "in the future")
    assert not browser.complaints()
    preview("yesterday", "dropped permanently: 0", "waiting afterwards: 15")
    preview("0s", "dropped permanently: 0", "waiting afterwards: 15")
    preview("newest", "dropped permanently: 15")
    assert all(node.channel(topic, "billing")["depth"] == 5 for node in cluster.nodes)
    browser.press("Drop 15 messages and continue")
    browser.shows("and drops 15 messages")
    assert all(node.channel(topic, "billing")["depth"] == 0 for node in cluster.nodes)


def test_a_long_body_is_cut_and_can_be_read_whole(cluster, topic, browser):
    node = cluster.nodes[0]
    node.publish(topic, f"long {'x' * 20_000} end")
    browser.open(node, f"/topics/{topic}/billing/messages?contains=long")
    browser.shows("20 kB, truncated.")
    assert " end" not in browser.text()
    browser.press(*browser.all(".cards a"))
    browser.shows("x end")


def test_a_rejected_job_is_found_by_the_id_that_its_worker_saw(cluster, topic, browser):
    node = cluster.nodes[0]
    jobs = json.loads(node.ask("POST", "/message/take", topic=topic, channel="billing", count=2))["messages"]
    for job, reason in zip(jobs, ["<b>no such customer</b>", "long " * 200 + "end"], strict=True):
        node.ask("POST", "/message/reject", receipt=job["receipt"], reason=reason)
    browser.open(node, f"/topics/{topic}/billing/dead")
    browser.shows("2 dead letters", "<b>no such customer</b>")
    assert browser.all(".letters th code") == [job["id"] for job in reversed(jobs)]
    checks.all_hold(browser)
    browser.fill("and the id is", jobs[1]["id"], Keys.ENTER)
    browser.shows("1 dead letter,", "long end")


def test_the_jobs_that_a_search_finds_are_counted_and_cancelled(cluster, topic, browser):
    node = cluster.nodes[0]
    node.publish(topic, "of ann", "of bob", "of ann again")
    browser.open(node, f"/topics/{topic}/billing/messages?contains=ann")
    browser.press("Cancel these jobs…")
    checks.all_hold(browser)
    browser.press("Cancel 2 jobs")
    browser.shows("Cancelled 2 jobs.")


def test_dead_letters_by_reason(cluster, topic, browser):
    node = cluster.nodes[0]
    cluster.set_policies(f'[[policy]]\ntopic = "{topic}"\nchannel = "billing"\nmax_attempts = 1\n')
    node.publish(topic, *["poison"] * 295)
    consumer = Consumer(node, topic, "billing", 300)
    consumer.take(300, "REQ {} 0")
    letters = f"{topic}.billing.dead"
    wait(lambda: node.topics().get(letters, {}).get("depth") == 300, "all are dead")
    browser.open(node, f"/topics/{topic}/billing/dead")
    browser.shows("300 dead letters, the newest first", "1–50 of 300")
    assert "message 0" not in browser.text()
    for first in range(51, 300, 50):
        browser.press("Older")
        browser.shows(f"{first}–{first + 49} of 300")
    browser.shows("message 0")
    browser.press("Newest")
    browser.shows("1–50 of 300")
    browser.fill("Body contains", "poison", Keys.TAB, "m", Keys.TAB, Keys.ENTER)
    browser.press("Drop all 295…")
    assert "reason=max_attempts" in browser.driver.current_url
    browser.press("Drop them")
    browser.shows("Dropped permanently: 295 dead letters.", "None matches.")
    browser.open(node, f"/topics/{topic}/billing/dead")
    browser.press("Return all 5…")
    browser.press("Return them")
    browser.shows("Returned to the channel: 5 dead letters.", "This channel has none.")
    assert sorted(consumer.take(5)) == [b"message %d" % number for number in range(5)]
    consumer.close()


def test_policies_that_are_wrong_or_outdated_stay_in_the_editor(cluster, browser):
    def save(text, notice):
        browser.fill("The policies, in TOML", text)
        browser.press("Save on all nodes")
        browser.shows(notice)
        assert browser.run("return document.getElementById('text').value") == text

    browser.open(cluster.nodes[0], "/policies")
    save('[[policy]]\ntopic = "a"\nmax_mesages = 5\n', "max_mesages")
    cluster.set_policies('[[policy]]\ntopic = "of.another.user"\nmax_messages = 1\n')
    save('[[policy]]\ntopic = "a"\nmax_messages = 5\n', "have changed since you opened this page")
    browser.shows("of.another.user")
    browser.press("Remove all policies…")
    browser.press("Remove them")
    browser.shows("There are no policies.")
    wait(lambda: not any(node.policies() for node in cluster.nodes), "no node has policies")


def test_a_search_finds_what_the_page_shows(cluster, topic, browser):
    node = cluster.nodes[0]
    node.publish(topic, '{"customer":42}', '{"customer": 43}')
    browser.open(node, f"/topics/{topic}/billing/messages?contains=customer")
    lines = [body.strip("{ }") for body in browser.all(".cards pre")]
    assert len(lines) == 2
    for line in lines:
        browser.fill("Body contains", line, Keys.ENTER)
        browser.wait(lambda line=line: browser.all(".cards pre") == [f"{{ {line} }}"], f"finds {line}")


def test_replay_takes_a_time_as_the_page_prints_it(cluster, topic, browser):
    browser.open(cluster.nodes[0], f"/topics/{topic}/billing/messages")
    printed = re.search(r"published ((yesterday )?[\d:]+ \w+)", browser.text())[1]
    browser.open(cluster.nodes[0], f"/topics/{topic}/billing")
    browser.press("Replay…")
    browser.fill("Replay from", printed, Keys.ENTER)
    browser.shows("waiting afterwards: 15")
