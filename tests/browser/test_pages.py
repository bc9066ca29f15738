"""Every page, with something on it."""

import checks
import pytest
from cluster import Consumer

ODD = "<script>document.title = 'run'</script><img src=x onerror=alert(1)> \"' &amp; \u202e"

# What each page is about, where it is, and something that it says.
PAGES = {
    "topics": ("", "orders.old-2_x#ephemeral"),
    "topics that a search finds": ("?q=order&sort=depth", "orders"),
    "a search that finds none": ("?q=%3Cscript%3E", "No topic has <script> in its name."),
    "topic": ("/topics/orders", "billing"),
    "topic that no node has": ("/topics/none", "No node has this topic."),
    "channel": ("/topics/orders/billing", ODD),
    "channel that no node has": ("/topics/orders/none", "No node has this channel."),
    "nodes": ("/nodes", "3 nodes"),
    "node": ("/nodes/{node}", "billing"),
    "node that does not exist": ("/nodes/nowhere:1", "There is no such node"),
    "cluster": ("/cluster", "All 3 members see each other"),
    "copies": ("/copies", "No messages with copies"),
    "counter": ("/counter", "Messages of all channels"),
    "lookup": ("/lookup", "New topic"),
}


@pytest.fixture(scope="module")
def busy(cluster):
    """Topics, channels and consumers, on all nodes."""
    cluster.publish("orders", 20)
    cluster.publish("orders.old-2_x#ephemeral")
    consumers = [Consumer(node, "orders", "billing", 3, client_id=ODD, user_agent=ODD, hostname=ODD)
                 for node in cluster.nodes]
    yield cluster
    for consumer in consumers:
        consumer.close()


@pytest.mark.parametrize("path, text", PAGES.values(), ids=PAGES.keys())
def test_page(busy, browser, path, text):
    browser.open(busy.nodes[0], path.format(node=busy.nodes[1].http))
    browser.shows(text)
    checks.all_hold(browser)
