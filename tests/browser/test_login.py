"""What people see where `-http-auth` asks who they are."""

import checks
import pytest
from cluster import Cluster

# Where there is something to change: a page, something that it says, and a button.
PAGES = {
    "topic": ("/topics/orders", "3 nodes", "Pause"),
    "lookup": ("/lookup", "Consumers find topics", "New topic…"),
}
PAGE = "/topics/orders"


@pytest.fixture(scope="module")
def cluster():
    cluster = Cluster(has_login=True)
    cluster.publish("orders")
    yield cluster
    cluster.close()


@pytest.fixture(autouse=True)
def without_session(browser):
    browser.end_sessions()


def asks(browser):
    """Waits until the page wants to know who it is."""
    browser.wait(lambda: browser.heading() == "Log in", "asks who it is")


def test_the_login_page_refuses_a_wrong_secret(cluster, browser):
    browser.log_in(cluster.nodes[0], "stranger", PAGE)
    browser.shows("No client of the auth file has this secret.")
    checks.all_hold(browser)


@pytest.mark.parametrize("path, text, button", PAGES.values(), ids=PAGES.keys())
def test_who_may_only_read_sees_no_buttons(cluster, browser, path, text, button):
    browser.log_in(cluster.nodes[0], "joe", path)
    browser.shows(text)
    assert "Log out" in browser.names() and button not in browser.names()
    browser.press("Log out")
    asks(browser)
    browser.log_in(cluster.nodes[0], "ann", path)
    browser.shows(text)
    assert {"Log out", button} <= browser.names()


def test_an_admin_changes_every_node_until_the_logout(cluster, browser):
    browser.log_in(cluster.nodes[0], "ann", PAGE)
    browser.press("Pause")
    browser.shows("Paused on every node.")
    browser.press("Log out")
    asks(browser)
    browser.open(cluster.nodes[0], PAGE)
    asks(browser)
