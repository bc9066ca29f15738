"""What people see where `-http-auth` asks who they are."""

import checks
import pytest
from cluster import Cluster
from selenium.webdriver.common.keys import Keys

CLIENTS = """
[everyone]
http = ["lookup", "publish"]
[[client]]
identity = "joe"
secret = "joe's secret"
http = ["read"]
[[client]]
identity = "ann"
secret = "ann's secret"
http = ["admin"]
"""

# Where there is something to change: a page, something that it says, and a button.
PAGES = {
    "topic": ("/topics/orders", "3 nodes", "Pause"),
    "lookup": ("/lookup", "Consumers find topics", "Create"),
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    file = tmp_path_factory.mktemp("auth") / "auth.toml"
    file.write_text(CLIENTS)
    cluster = Cluster(flags=("-http-auth", f"-auth-file={file}"))
    cluster.publish("orders")
    yield cluster
    cluster.close()


def go_to_login(browser, node, path="/topics/orders"):
    """Opens a page, which leads to the login unless there is a session."""
    browser.open(node, path)


def log_in(browser, node, name, path="/topics/orders"):
    go_to_login(browser, node, path)
    browser.focus("Secret")
    browser.type(f"{name}'s secret", Keys.ENTER)


def asks(browser):
    """Waits until the page wants to know who it is."""
    browser.wait(lambda: browser.heading() == "Log in", "asks who it is")


def test_the_login_page(cluster, browser):
    go_to_login(browser, cluster.nodes[0])
    asks(browser)
    checks.all_hold(browser)


def test_a_wrong_secret_is_refused(cluster, browser):
    log_in(browser, cluster.nodes[0], "nobody")
    browser.shows("No client of the auth file has this secret.")


@pytest.mark.parametrize("path, text, button", PAGES.values(), ids=PAGES.keys())
def test_who_may_only_read_sees_no_buttons(cluster, browser, path, text, button):
    log_in(browser, cluster.nodes[0], "joe", path)
    browser.shows(text)
    assert "Log out" in browser.names() and button not in browser.names()
    browser.press("Log out")
    asks(browser)
    log_in(browser, cluster.nodes[0], "ann", path)
    browser.shows(text)
    assert {"Log out", button} <= browser.names()


def test_an_admin_changes_every_node(cluster, browser):
    log_in(browser, cluster.nodes[0], "ann")
    browser.press("Pause")
    browser.shows("Paused on every node.")


def test_logout_ends_the_session(cluster, browser):
    log_in(browser, cluster.nodes[0], "ann")
    browser.press("Log out")
    asks(browser)
    go_to_login(browser, cluster.nodes[0])
    asks(browser)
