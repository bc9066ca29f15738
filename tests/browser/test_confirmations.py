"""What a visitor has confirmed is what happens, whatever changes while the question is open."""

import json
import re
from contextlib import closing
from urllib.parse import urlsplit

import pytest
from cluster import PORTS, Cluster, Consumer, wait
from selenium.webdriver.common.keys import Keys

# Takes the place of the browser's EventSource, so that a test decides when an update arrives. No form is really sent.
BY_HAND = """
window.EventSource = class extends EventTarget {
  constructor() { super(); window.updates = this; }
  close() {}
};
addEventListener("submit", (event) => {
  event.preventDefault();
  window.sent = [event.target.getAttribute("action"), [...new FormData(event.target, event.submitter)]];
});
"""
UPDATE = "updates.dispatchEvent(new MessageEvent('page', {data: arguments[0]}))"
LIVE_PART = "return new DOMParser().parseFromString(arguments[0], 'text/html').getElementById('live')?.innerHTML"
LINKS = "return [...document.querySelectorAll('a[href^=\"/admin\"]')].map(link => link.href)"
FORM_COUNT = "return document.querySelectorAll('#live form[method=post]').length"
# Opens a form, fills its empty fields, and gives its button the keyboard. Returns its words and its request.
BEGIN = """
const form = document.querySelectorAll("#live form[method=post]")[arguments[0]];
for (let around = form; (around = around.parentElement.closest("details")); ) around.open = true;
for (const field of form.querySelectorAll("input:not([type=hidden]), textarea")) field.value ||= "2";
form.querySelector("button").focus();
window.sent = null;
return [Boolean(form.closest(".ask")), form.innerText, [form.getAttribute("action"), [...new FormData(form)]]];
"""
WORDS = "return document.activeElement.closest('form')?.innerText"


@pytest.fixture
def topic(cluster, request):
    name = re.sub(r"\W", "-", request.node.name)[-40:]
    cluster.nodes[0].create(name, "work")
    return name


def take(node, topic, count):
    return json.loads(node.ask("POST", "/message/take", topic=topic, channel="work", count=count))["messages"]


def reject(node, topic, *bodies):
    node.publish(topic, *bodies)
    for job in take(node, topic, len(bodies)):
        node.ask("POST", "/message/reject", receipt=job["receipt"])


def letters(node, topic):
    return sorted(letter["body"] for letter in node.get("/dead", topic=topic, channel="work")["letters"])


def live_pages(browser, node):
    """The part that changes, of each page that has one and that links lead to."""
    found, paths = {}, ["/admin"]
    for path in paths:
        browser.open(node, path.removeprefix("/admin"))
        found[path] = browser.run(LIVE_PART, node.ask("GET", path).decode())
        linked = {urlsplit(link).path.rstrip("/") for link in browser.run(LINKS)}
        paths += sorted(link for link in linked - set(paths) if "/api/" not in link)
    return {path: part for path, part in found.items() if part}


def test_every_open_form_does_what_it_said_before_an_update(browser):
    """The updates are the real pages of two states of one cluster, between which actions come and go."""
    with closing(Cluster(0)) as cluster:
        node, other, last = (cluster.add(host=f"127.0.0.{number}", ports=PORTS) for number in (21, 22, 23))
        node.create("jobs", "work", "idle")
        cluster.publish("jobs", 5)
        cluster.publish("held", 5)
        calm = live_pages(browser, node)

        node.ask("POST", "/cluster/pause", topic="jobs", channel="idle")
        node.ask("POST", "/cluster/pause", topic="held")
        browser.open(node, "/nodes")
        browser.press(f"Drain {other.http}…")
        browser.press("Drain it")
        last.kill()
        browser.wait(lambda: f"Forget this node {last.http}…" in browser.names(), "offers to forget the node", 60)
        for job in take(node, "jobs", 5):
            node.ask("POST", "/message/requeue", receipt=job["receipt"], delay="10m")
        troubled = live_pages(browser, node)

        tried = set()
        with browser.running_first(BY_HAND):
            for path in calm.keys() & troubled.keys():
                for before, after in (calm[path], troubled[path]), (troubled[path], calm[path]):
                    tried |= try_each_form(browser, node, path, before, after)
        browser.leave()
    assert tried >= {"create", "delete", "pause", "unpause", "empty", "seek", "retry", "tombstone", "publish",
                     "copies", "drain", "undrain", "forget"}


def try_each_form(browser, node, path, before, after):
    """Returns the actions of the forms."""
    browser.open(node, path.removeprefix("/admin"))
    browser.run(UPDATE, before)
    actions = set()
    for number in range(browser.run(FORM_COUNT)):
        is_question, words, request = browser.run(BEGIN, number)
        for update in after, before, after:
            browser.run(UPDATE, update)
            assert browser.run(WORDS) == words or not is_question, path
        browser.type(Keys.ENTER)
        sent = browser.run("return sent")
        # A plain button may go away with its action, but it never becomes another one.
        assert sent == request or (sent is None and not is_question), path
        actions.add(dict(request[1])["action"])
        browser.type(Keys.ESCAPE)
        browser.run(UPDATE, before)
    return actions


def test_an_open_question_stays_when_the_button_before_it_goes(cluster, topic, browser):
    node = cluster.nodes[0]
    node.publish(topic, *["job"] * 200)
    node.ask("POST", "/message/requeue", receipt=take(node, topic, 1)[0]["receipt"], delay="10m")
    browser.open(node, f"/topics/{topic}/work")
    assert "Retry failed jobs" in browser.text()
    browser.press("Empty the channel…")
    browser.focus("Empty it")
    node.ask("POST", "/channel/retry", topic=topic, channel="work")
    browser.wait(lambda: "Retry failed jobs" not in browser.text(), "has been updated")
    browser.type(Keys.ENTER)
    browser.shows("Emptied on every node.")
    assert node.channel(topic, "work")["depth"] == 0


@pytest.mark.parametrize(("verb", "notice"), [("Drop", "Dropped permanently"), ("Return", "Returned to the channel")])
def test_only_the_counted_dead_letters_go(cluster, topic, browser, verb, notice):
    node = cluster.nodes[0]
    reject(node, topic, "early", "early")
    browser.open(node, f"/topics/{topic}/work/dead")
    browser.press(f"{verb} all 2…")
    reject(node, topic, *["late"] * 20)
    browser.press(f"{verb} them")
    browser.shows(f"{notice}: 2 dead letters.")
    assert letters(node, topic) == ["late"] * 20


def test_only_the_counted_jobs_are_cancelled(cluster, topic, browser):
    node = cluster.nodes[0]
    node.publish(topic, "of ann 1")
    browser.open(node, f"/topics/{topic}/work/messages?contains=ann")
    browser.press("Cancel these jobs…")
    browser.focus("Cancel 1 job")
    node.publish(topic, "of ann 2", "of ann 3")
    browser.type(Keys.ENTER)
    browser.shows("Cancelled 1 job.")
    assert [job["body"] for job in take(node, topic, 3)] == ["of ann 2", "of ann 3"]


def test_the_question_is_repeated_if_many_jobs_have_become_more(cluster, topic, browser):
    node = cluster.nodes[0]
    node.publish(topic, *["of ann"] * 2000)
    browser.open(node, f"/topics/{topic}/work/messages?contains=ann")
    browser.press("Cancel these jobs…")
    browser.focus("Cancel 2,000 jobs")
    node.publish(topic, "of ann")
    browser.type(Keys.ENTER)
    browser.press("Cancel 2,001 jobs")
    browser.shows("Cancelled 2,001 jobs.")


@pytest.mark.parametrize("name", [".", ".."], ids=["dot", "dots"])
def test_a_name_of_dots_leads_to_its_own_queue(cluster, topic, browser, name):
    node = cluster.nodes[0]
    node.create(topic, name)
    browser.open(node, f"/topics/{topic}")
    browser.press(name)
    browser.press("Delete the channel…")
    browser.press("Delete it")
    browser.shows("Deleted on every node that had it.")
    assert set(node.topics()[topic]["channels"]) == {"work"}

    browser.open(node, "/lookup")
    browser.press("New topic…")
    browser.fill("Name of the topic", name, Keys.ENTER)
    browser.shows("Created.")
    assert browser.heading() == name


def test_the_question_names_the_ticked_letter_and_the_filter_stays(cluster, topic, browser):
    node = cluster.nodes[0]
    reject(node, topic, "of ann 1", "of ann 2", "of bob")
    browser.open(node, f"/topics/{topic}/work/dead?contains=ann")
    ticked = browser.all(".letters th code")[0]
    browser.focus(ticked)
    browser.type(Keys.SPACE)
    browser.press("Drop selected…")
    browser.shows(f"Deletes {ticked}.")
    browser.press("Drop it")
    browser.shows("Dropped permanently: 1 dead letter.", "1 dead letter, the newest first")
    assert letters(node, topic) == ["of ann 1", "of bob"]


def test_the_banner_deletes_only_on_the_page_of_its_queue_and_counts(browser):
    with closing(Cluster(1)) as cluster:
        node, = cluster.nodes
        node.create("jobs", "work")
        node.create("other", "work")
        cluster.consumers.append(Consumer(node, "other", "work"))
        node.publish("jobs", *["job"] * 7)
        browser.open(node, "/topics/jobs/work")
        browser.wait(lambda: "Delete jobs/work on every node…" in browser.names(), "offers to delete it", 90)
        browser.press("Delete jobs/work on every node…")
        browser.shows("with 7 waiting messages")
        browser.open(node, "/topics/other/work")
        browser.shows("jobs/work: 7 messages")
        assert not browser.all(".health .remedy")
        browser.leave()


def test_the_letters_of_a_deleted_channel_are_explained(cluster, topic, browser):
    node = cluster.nodes[0]
    reject(node, topic, "poison")
    browser.open(node, f"/topics/{topic}/work")
    browser.shows("Dead letters (1)")
    browser.press("Delete the channel…")
    browser.shows("It leaves 1 dead letter to be returned or dropped.")
    browser.press("Delete it")
    browser.shows("Deleted on every node that had it.")
    browser.open(node, f"/channels?q={topic}")
    browser.wait(lambda: "deleted" in browser.row(f"{topic}/work").get("Channel", ""), "marks the channel")
    wait(lambda: "work" not in node.get("/channels", topic=topic)["channels"], "the name is gone")
    browser.open(node, f"/topics/{topic}/work/dead")
    browser.shows("The channel was deleted. To return its dead letters, create it again.")
    assert not [name for name in browser.names() if name.startswith("Return")]
