"""What the pages say while a node is dead, frozen or cut off."""

import signal
import subprocess
from contextlib import ExitStack, closing

import checks
import pytest
from cluster import PORTS, PROGRAM, Admin, Cluster, Consumer, wait
from harness import machines
from proxy import Proxy

CHANNELS = ["audit", "billing", "mail"]
NOTICE_SECONDS = 5


@pytest.fixture(scope="module")
def three():
    """With replicas. Only the first node has the topic orders, and its consumers. Only the last has invoices."""
    with closing(Cluster(3, has_machines=True, first_machine=21, flags=["-safety=machine"])) as cluster:
        first, _, last = cluster.nodes
        first.create("orders", *CHANNELS)
        cluster.consumers += [Consumer(first, "orders", channel, ready=500) for channel in CHANNELS]
        first.publish("orders", *["order"] * 500)
        last.create("invoices", "print")
        cluster.consumers.append(Consumer(last, "invoices", "print", ready=2))
        last.publish("invoices", "invoice")
        wait(lambda: all(len(node.get("/topics")["topics"]) == 2 for node in cluster.nodes), "all know the topics")
        wait(lambda: any(one["backlog"]["unfinished"] == 1 for one in first.get("/health/report")["neighbours"]),
             "the first knows the last one's backlog")
        yield cluster


@pytest.fixture
def cut_off(three):
    """Cuts the first node off: from everything, or only at one port."""
    def cut(only_port=None):
        machines.partition([three.nodes[0].host], only_port, chain="outages")
        wait(lambda: [len(node.producers()) for node in three.nodes] == [1, 2, 2], "each side gives the other up", 90)

    yield cut
    machines.heal(chain="outages")
    wait(lambda: all(len(node.producers()) == 3 for node in three.nodes), "the cluster is whole", 60)


@pytest.fixture(params=["node", "proxy", "nsqadmin"])
def viewed_at(request):
    """Gives the server of the pages of a node: itself, a proxy with a prefix, or `grapevine nsqadmin`."""
    with ExitStack() as stack:
        yield {
            "node": lambda node: node,
            "proxy": lambda node: stack.enter_context(Proxy(node)),
            "nsqadmin": lambda node: stack.enter_context(closing(Admin([node], "lookupd"))),
        }[request.param]


def cells(browser, section):
    texts = browser.all(f"#{section} tbody :is(th, td)")
    return dict(zip(texts[::2], texts[1::2], strict=True))


def test_a_page_says_soon_that_its_node_is_frozen(viewed_at, browser):
    with closing(Cluster(1)) as cluster:
        node, = cluster.nodes
        browser.open(viewed_at(node))
        browser.shows("All is well")
        node.send(signal.SIGSTOP)
        browser.wait(lambda: "All is well" not in browser.text(), "takes it back", NOTICE_SECONDS)
        browser.shows(" s ago.")
        node.send(signal.SIGCONT)
        browser.wait(lambda: "All is well" in browser.text() and "the state of" not in browser.text(), "recovers")
        browser.leave()


def test_a_page_says_soon_that_its_node_is_dead(browser):
    with closing(Cluster(1)) as cluster:
        node, = cluster.nodes
        browser.open(node, "/policies")
        assert "All is well" not in browser.text(), "a page without updates could never take it back"
        browser.open(node)
        browser.shows("All is well")
        node.kill()
        browser.shows(f"{node.http} does not answer. This page shows the state of", seconds=NOTICE_SECONDS)
        assert "All is well" not in browser.text()
        browser.leave()
        assert all("ERR_" in complaint for complaint in browser.complaints())


def test_each_side_has_one_problem_and_no_advice_to_delete(three, cut_off, browser):
    lone, larger, last = three.nodes
    cut_off()
    wait(lambda: any(one["kind"] == "no_consumer" for one in larger.get("/admin/api/health")["troubles"]),
         "the messages have failed over, and wait", 120)
    for node, path in (larger, ""), (larger, "/topics/orders/billing"), (lone, ""):
        browser.open(node, path)
        assert browser.all(".health .level") == ["Error"], browser.text()
        assert "delete" not in browser.run("return document.querySelector('.health').textContent").lower()

    browser.open(lone, "/topics/orders/billing")
    browser.press("Delete the channel…")
    assert browser.all(".ask[open] p")[0].startswith(f"The change also applies to the messages on {larger.http}")

    browser.open(lone)
    browser.press("See who reaches whom")
    browser.shows("Who reaches whom")
    assert cells(browser, "reach") == {lone.http: "only itself", f"{larger.http} and {last.http}": "(no answer)"}
    assert last.http in cells(browser, "differences")["invoices"]
    assert "delete" not in browser.text().lower()
    checks.all_hold(browser)


def test_the_lookup_page_compares_the_sides_that_it_can_ask(three, cut_off, viewed_at, browser):
    lone, larger, last = three.nodes
    others = f"{larger.http} and {last.http}"
    browser.open(viewed_at(larger), "/lookup")
    browser.wait(lambda: not cells(browser, "reach"), "has nothing to compare")
    cut_off(PORTS["gossip"])
    sides = {lone.http: "only itself", others: "only each other"}
    browser.wait(lambda: cells(browser, "reach") == sides, "shows both sides")
    assert cells(browser, "differences")["invoices"].startswith(f"Lookups at {lone.http} lack ")
    assert "unreachable from there" in cells(browser, "differences")["invoices"]
    browser.press("Topics")
    browser.press("See who reaches whom")
    browser.shows("Topics whose answers differ")
    browser.leave()


def test_a_cut_between_two_members_calls_nobody_down(three, browser):
    first, middle, last = three.nodes
    rules = [f"add rule ip router pair ip saddr {one.host} ip daddr {other.host} drop"
             for one, other in ((first, last), (last, first))]
    machines.run_script(["nft", "-f", "-"], "add chain ip router pair { type filter hook forward priority 0; }", *rules)
    try:
        browser.open(middle, "/cluster")
        browser.wait(lambda: "All is well" not in browser.text(), "notices the cut", 90)
        assert "now down" not in browser.run("return document.body.textContent")
    finally:
        machines.heal(chain="pair")


def test_the_queues_of_a_dead_node_are_known(browser):
    with closing(Cluster(2)) as cluster:
        node, dead = cluster.nodes
        dead.create("orders", "billing")
        dead.publish("orders", *["order"] * 50)
        dead.publish("held", "one", "two")
        wait(lambda: [one["backlog"]["unfinished"] for one in node.get("/health/report")["neighbours"]] == [52],
             "the other node has heard of them")
        dead.kill()
        browser.open(node, f"/nodes/{dead.http}")
        browser.wait(lambda: browser.rows() == ["orders/billing", "held"], "lists the queues", 60)
        assert browser.row("orders/billing")["Unfinished"] == "50"
        assert browser.all("main h2")[0].endswith(" s ago")
        checks.all_hold(browser)
        browser.press("this page as JSON")
        browser.wait(lambda: dead.http in browser.driver.page_source, "has the node")
        assert "NODE_NOT_FOUND" not in browser.driver.page_source

        status = subprocess.run([PROGRAM, "status", f"-nsqd-http-address={node.http}"], capture_output=True, text=True,
                                check=False)
        assert ["orders/billing", dead.http, "50"] in [line.split()[:3] for line in status.stdout.splitlines()]
