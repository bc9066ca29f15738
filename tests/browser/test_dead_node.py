"""One of three nodes is killed while its cluster is looked at."""

import checks
import pytest
from cluster import Consumer

SECONDS_TO_NOTICE = 20


PAGES = {
    "topics": ("", "orders"),
    "topic": ("/topics/orders", "billing"),
    "channel": ("/topics/orders/billing", "2 consumers"),
    "nodes": ("/nodes", "2 nodes"),
    "node": ("/nodes/{node}", "billing"),
    "dead node": ("/nodes/{dead}", "There is no such node"),
    "cluster": ("/cluster", "1 of 3 members down"),
    "counter": ("/counter", "Messages of all channels"),
    "lookup": ("/lookup", "New topic"),
}


@pytest.fixture(scope="module")
def busy(cluster):
    """A topic with a consumer, on all nodes."""
    cluster.publish("orders", 10)
    consumers = [Consumer(node, "orders", "billing", 1) for node in cluster.nodes]
    yield cluster
    for consumer in consumers:
        consumer.close()


@pytest.fixture
def wounded(busy):
    """The same, and the others know that the last node is dead."""
    busy.nodes[2].kill()
    busy.wait_for_all()
    return busy


def test_the_cluster_page_tells_without_a_reload(busy, browser):
    browser.open(busy.nodes[0], "/cluster")
    browser.shows("All 3 members see each other")
    busy.nodes[2].kill()
    browser.shows("1 of 3 members down", seconds=SECONDS_TO_NOTICE)


@pytest.mark.parametrize("path, text", PAGES.values(), ids=PAGES.keys())
def test_pages_go_on(wounded, browser, path, text):
    browser.open(wounded.nodes[0], path.format(node=wounded.nodes[1].http, dead=wounded.nodes[2].http))
    browser.shows(text)
    checks.all_hold(browser)


def test_actions_go_on(wounded, browser):
    browser.open(wounded.nodes[0], "/topics/orders/billing")
    browser.press("Pause")
    browser.shows("Paused on every node.")
    assert all(node.topics()["orders"]["channels"]["billing"]["paused"] for node in wounded.living())


def test_a_new_node_takes_its_place(wounded, browser):
    browser.open(wounded.nodes[0], "/nodes")
    browser.shows("2 nodes")
    new = wounded.add()
    browser.shows("3 nodes", new.http)
