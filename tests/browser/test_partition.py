"""Four nodes in two groups. Only the last node has the topic invoices, and all have orders."""

import os
from contextlib import closing

import checks
import pytest
from cluster import PORTS, Cluster, wait
from harness import machines

INVOICES = 20

# The action and the text of each form, also of those that are folded away.
FORMS = """return [...document.querySelectorAll('form[method=post]')]
    .map(form => [new FormData(form).get('action'), form.textContent])"""


@pytest.fixture(scope="module")
def four():
    with closing(Cluster(4, has_machines=True, first_machine=11)) as cluster:
        for node in cluster.nodes:
            node.ask("POST", "/topic/create", topic="orders")
            node.ask("POST", "/channel/create", topic="orders", channel="billing")
        last = cluster.nodes[-1]
        last.ask("POST", "/topic/create", topic="invoices")
        last.ask("POST", "/channel/create", topic="invoices", channel="print")
        last.publish("invoices", *["invoice"] * INVOICES)
        cluster.publish("orders", 3)
        wait(lambda: all("invoices" in node.get("/topics")["topics"] for node in cluster.nodes), "all know invoices")
        yield cluster


def split(cluster, only_port=None):
    machines.partition([node.http.rpartition(":")[0] for node in cluster.nodes[2:]], only_port, chain="halves")
    wait(lambda: all(len(node.producers()) == 2 for node in cluster.nodes), "each side has given up the other")


def names(nodes):
    return " and ".join(node.http for node in nodes)


def answers(browser):
    """The nodes that each node finds, and the reason."""
    cells = browser.all("#lookups tbody :is(th, td)")
    return {cells[at]: (cells[at + 2], cells[at + 3]) for at in range(0, len(cells), 4)}


def check_buttons(browser, node, other_side, problem):
    """Each page begins with one error, which has no button. Each button that drops messages names the other side."""
    dropping = 0
    for path in ["", "/lookup", "/nodes", f"/nodes/{other_side[0].http}", "/topics/invoices", "/topics/invoices/print",
                 "/topics/orders", "/topics/orders/billing"]:
        browser.open(node, path)
        browser.shows(problem)
        assert browser.all(".health .level") == ["Error"] and not browser.all(".health .remedy"), path
        if "partition" in problem:
            assert "forget" not in browser.run("return document.body.textContent").lower(), path
        for action, text in browser.run(FORMS):
            if action in ("delete", "empty"):
                dropping += 1
                assert f"also applies to the messages on {names(other_side)}" in text, path
                assert "no unfinished messages" not in text, path
    assert dropping >= 5
    browser.press("Replay…")
    browser.fill("Replay from", "newest")
    browser.press("Preview")
    browser.shows(f"also applies to the messages on {names(other_side)}", "Drop all unfinished messages")


def test_a_page_that_reaches_both_sides_shows_both_answers(four, browser):
    left, right = four.nodes[:2], four.nodes[2:]
    browser.open(left[0], "/topics/orders")
    assert not answers(browser)
    split(four, PORTS["gossip"])
    expected = {node.http: (names(side), f"{names(other)} are unreachable from there.")
                for side, other in [(left, right), (right, left)] for node in side}
    browser.wait(lambda: answers(browser) == expected, "shows both answers")
    browser.shows(f"These statistics leave out {names(right)}, which are cut off by a network partition.")
    if picture := os.environ.get("PARTITION_PICTURE"):
        browser.driver.save_screenshot(picture)
    checks.all_hold(browser)

    browser.open(left[0], "/topics/invoices")
    expected = ["no node", "no node", right[1].http, right[1].http]
    browser.wait(lambda: [found for found, _ in answers(browser).values()] == expected, "finds it on the other side")
    check_buttons(browser, left[0], right, "A network partition has split the cluster")


def test_a_page_that_reaches_one_side_admits_it(four, browser):
    left, right = four.nodes[:2], four.nodes[2:]
    split(four)
    for side, other in [(left, right), (right, left)]:
        browser.open(side[0], "/topics/orders")
        browser.shows(f"These statistics leave out {names(other)}, which are down or unreachable.", "(no answer)")
        assert answers(browser)[side[0].http][0] == names(side)
        assert answers(browser)[other[0].http][0] == "(no answer)"
        check_buttons(browser, side[0], other, f"2 nodes are down or unreachable: {names(other)}.")

    browser.open(left[0], "/topics/invoices")
    machines.heal(chain="halves")
    browser.wait(lambda: not answers(browser) and "leaves out" not in browser.text(), "the view is whole", 60)
    browser.wait(lambda: browser.row("print").get("Waiting") == str(INVOICES), "no message is lost")
