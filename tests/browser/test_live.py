"""Open pages stay fresh, and leave alone what is in use."""

from cluster import Consumer


def test_figures_change_without_a_reload_and_what_is_half_done_stays(cluster, browser):
    cluster.publish("live", 2)
    browser.open(cluster.nodes[0], "/topics/live")
    assert browser.figure("Published") == "6"
    browser.run("window.isSamePage = true")
    browser.press("New channel…")
    browser.fill("Name of the channel", "half a na")
    consumer = Consumer(cluster.nodes[1], "live", "late")
    cluster.publish("live", 1000)
    browser.wait(lambda: browser.figure("Published") == "3,006", "counts what came")
    browser.shows("1 channel", "late", "/s")
    assert browser.run("return window.isSamePage")
    assert browser.all("details[open] > summary") == ["New channel…"]
    browser.type("me")
    assert browser.run("return document.activeElement.value") == "half a name"
    consumer.close()


def test_a_page_says_when_its_node_is_away(cluster, browser):
    node = cluster.add()
    browser.open(node, "/nodes")
    browser.shows("4 nodes")
    node.kill()
    browser.wait(lambda: "Reconnecting" in browser.names(), "says so")
    browser.shows("4 nodes")
    assert all("ERR_" in complaint for complaint in browser.complaints())
