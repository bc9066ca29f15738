"""The pages of a cluster that is well. Those with troubles on them are checked in test_troubles.py."""

import re

import checks
import pytest
from chromium import PHONE
from cluster import Consumer
from selenium.webdriver.common.keys import Keys

CHANNELS = 130
LONGEST_NAME = "w" * 64

# What each page is about, where it is, something that it says, and its entry in the navigation.
PAGES = {
    "a search that finds none": ("?q=%3Cscript%3E", "No topic matches <script>.", "Overview"),
    "channel that no node has": (f"/topics/{LONGEST_NAME}/none", "No node has this channel.", "Channels"),
    "counter": ("/counter", "Messages of all channels", "Topics"),
    "lookup": ("/lookup", "New topic", "Topics"),
}
# These are made of the same parts as one of the above.
ALIKE_PAGES = {
    "topics": ("", "orders.old-2_x#ephemeral", "Overview"),
    "topic that no node has": ("/topics/none", "No node has this topic.", "Topics"),
    "messages of such a channel": ("/topics/orders/none/messages", "There is no such channel", "Topics"),
    "node that does not exist": ("/nodes/nowhere:1", "There is no such node", "Topics"),
    "page that does not exist": ("/nothing", "Find a topic or channel", "Topics"),
    "history": ("/history", "Oldest message", "Nodes"),
    "cluster": ("/cluster", "All 3 members see each other", "Nodes"),
    "copies": ("/copies", "No replicated messages", "Nodes"),
}


@pytest.fixture(scope="module")
def busy(cluster):
    """Topics on all nodes."""
    cluster.publish("orders", 20)
    cluster.publish("orders.old-2_x#ephemeral")
    cluster.consumers += [Consumer(node, "orders", "billing", 20) for node in cluster.nodes]
    return cluster


@pytest.mark.parametrize("page", PAGES | ALIKE_PAGES)
def test_page(busy, browser, page):
    path, text, tab = (PAGES | ALIKE_PAGES)[page]
    browser.open(busy.nodes[0], path)
    browser.shows(text)
    assert browser.all(".top [aria-current]") == [tab]
    assert "Delete" not in browser.text()
    if page in PAGES:
        checks.all_hold(browser)


def test_the_page_of_nodes_leads_to_the_simulator_and_each_page_to_the_manual(busy, browser):
    browser.open(busy.nodes[0], "/nodes")
    assert "manual" in browser.names()
    browser.press("grapevine simulate what-if")
    browser.shows("docs/simulation.md")
    assert browser.all(":target pre")[0].rpartition(" --nsqd-http-address ")[2] in [node.http for node in busy.nodes]
    checks.all_hold(browser)


def test_one_of_many_channels_is_found(busy, browser):
    node = busy.nodes[0]
    node.create("wide", "deep-one")
    node.publish("wide", "for the first channel alone")
    node.create("wide", *(f"channel-{number:03}" for number in range(CHANNELS)))
    browser.open(node, "/topics/wide")
    browser.shows(f"1–100 of {CHANNELS + 1}")
    assert browser.run("return document.querySelector('footer a').pathname") == "/admin/api/topics/wide"
    browser.type("/", "24 chan")
    found = [f"channel-{number:03}" for number in range(CHANNELS) if "24" in str(number)]
    browser.wait(lambda: browser.rows() == found, "has the channels with both words")
    browser.open(node, "/channels?q=wide&sort=waiting")
    browser.shows(f"1–100 of {CHANNELS + 1}")
    assert browser.rows()[0] == "wide/deep-one"
    browser.fill("Find a channel", "wide e-", Keys.ENTER)
    browser.wait(lambda: browser.driver.current_url.endswith("?q=wide+e-&sort=waiting"), "keeps the order")


def test_the_first_page_is_an_overview_in_each_look(busy, browser):
    browser.open(busy.nodes[0], "")
    browser.shows("New messages survive a crash", "Open files")
    assert len(browser.all(".chart")) == 2
    for node in busy.nodes:
        row = browser.row(node.http)
        assert re.fullmatch(r"[\d.]+ Mi?B", row["Memory"]) and re.fullmatch(r"\d+ of [\d,]+", row["Open files"]), row
    checks.all_hold(browser, checks.ALL_LOOKS)
    browser.look(PHONE)
    assert browser.run("return document.querySelector('.chart').getBoundingClientRect().bottom") < PHONE[1]
    browser.look()
