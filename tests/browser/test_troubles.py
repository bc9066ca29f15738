"""An operator's jobs on three nodes, of which the last is drained, killed or cut off.

Each trouble has a cluster of its own with the queues of shop.py. The browser reaches it through a proxy, with a login.
"""

import re
from contextlib import ExitStack
from typing import NamedTuple

import checks
import pytest
import shop
from chromium import PHONE
from cluster import Cluster, wait
from harness import machines
from proxy import Proxy
from selenium.webdriver.common.keys import Keys

# The unfinished messages of each node: 10 in audit, 3 in billing, and 2 dead letters.
BACKLOG = 15
TIME = r"\d\d:\d\d(:\d\d)? \S+"

# For each trouble: its sentence, the tag of the node, and the heading of the page about who sees whom.
# A drain hands all over within seconds, but still waits for the answer of one consumer. Its tests come first,
# while gossip notices the death.
TROUBLES = {
    "drained": ("{last}: The node is draining, .* 1 message left", "draining, 1 message left",
                "All 3 members see each other"),
    "killed": ("{last} has been down since .* 15 messages are stored only there", "down", "1 of 3 members is down"),
    "cut": ("A network partition has split .*{last}", "partitioned", "1 of 3 members is partitioned"),
}


class Site(NamedTuple):
    trouble: str
    cluster: Cluster
    proxy: Proxy

    @property
    def last(self):
        return self.cluster.nodes[-1]

    @property
    def reached(self):
        """The nodes that pages show and change."""
        return self.cluster.nodes if self.trouble == "drained" else self.cluster.nodes[:-1]

    def is_named(self, lines):
        """Whether one of the lines is the sentence of its trouble."""
        sentence = TROUBLES[self.trouble][0].format(last=re.escape(self.last.http))
        return any(re.match(sentence, line) for line in lines)

    def queues(self):
        """The queues in the reports of all nodes in reach."""
        return [queue for node in self.reached for queue in node.get("/health/report")["queues"]]

    def health(self):
        return self.cluster.nodes[0].get("/admin/api/health")


def has_told_its_backlog(cluster):
    """Whether another node can say what the last one has."""
    reports = [node.get("/health/report") for node in cluster.nodes[:-1]]
    told = [one for report in reports for one in report["neighbours"]]
    return len({one["node"] for one in told if one["backlog"]["only_here"] == BACKLOG}) == len(cluster.nodes)


@pytest.fixture(scope="module")
def sites(shops, chromium):
    """The clusters with their troubles, each behind a proxy at which ann has logged in."""
    with ExitStack() as stack:
        sites = {trouble: Site(trouble, cluster, stack.enter_context(Proxy(cluster.nodes[0])))
                 for trouble, cluster in zip(TROUBLES, shops, strict=True)}
        wait(lambda: has_told_its_backlog(sites["killed"].cluster), "the nodes know each other's backlog")
        sites["killed"].last.kill()
        for site in reversed(sites.values()):
            chromium.log_in(site.proxy, "ann", "/nodes")
            chromium.shows("3 nodes")
        chromium.press(f"Drain {sites['drained'].last.http}…")
        chromium.press("Drain it")
        chromium.shows("The node refuses publishes")
        yield sites


@pytest.fixture(scope="module", params=TROUBLES)
def site(sites, request):
    """A cluster whose nodes have noticed its trouble."""
    site = sites[request.param]
    if site.trouble != "drained":
        wait(lambda: all(len(node.producers()) == 2 for node in site.reached), "the last node is given up")

    def is_seen():
        lines = [one["text"] for one in site.health()["troubles"]]
        return site.is_named(lines) and any(line.startswith(f"orders/audit: {idle} messages") for line in lines)

    idle = 20 if site.trouble == "killed" else 30
    wait(is_seen, "the trouble is seen", state=site.health)
    return site


def go(browser, site, path, checked_when=None):
    """Opens a page. One that is alike in all troubles gets the checks of checks.py in one of them."""
    browser.open(site.proxy, path)
    assert "Actions will be refused" not in browser.text()
    if site.trouble != "drained":
        assert site.is_named(browser.troubles()[:1]), "each page begins with the worst trouble"
    check(browser, site, checked_when)


def check(browser, site, when, looks=checks.LOOKS):
    if when == site.trouble:
        checks.all_hold(browser, looks)


def test_the_first_page_names_each_cause_and_leads_to_it(site, browser):
    go(browser, site, "")
    check(browser, site, "drained", checks.ALL_LOOKS)
    lines, count = browser.troubles(), len(site.reached)
    assert site.is_named(lines)
    assert any(re.match(r"mails/smtp: The channel has \d dead letters", line) for line in lines)
    assert browser.row("orders")["Waiting"] == str(12 * count)
    assert browser.figure("Waiting") == str(12 * count), "dead letters do not wait"
    assert browser.heading() == ("4 topics on 3 nodes" if count == 3 else "4 topics on 2 of 3 nodes")
    assert (f"These statistics leave out {site.last.http}" in browser.text()) == (count == 2)
    browser.look(PHONE)
    assert browser.run("return document.querySelector('.figures').getBoundingClientRect().bottom") < PHONE[1]
    assert "The oldest is from" not in browser.text() or "The oldest is from" in lines[0], "troubles fold"
    browser.look()
    if site.trouble == "cut":
        browser.run("document.querySelector('.health details.folded').open = true")
    links = browser.all(".health .what > a, .health .folded a")
    browser.press(*(link for link in links if link.endswith("where no consumer is connected.")))
    browser.shows("No consumers")
    assert browser.heading() == "audit"


def test_the_worst_channel_and_the_slowest_consumer_come_first(site, browser):
    count = len(site.reached)
    go(browser, site, "/channels", "killed")
    worst, *_, best = browser.rows()
    assert (worst, best) == ("orders/audit", "alerts/pager")
    # Messages that a drain has moved show in the rates for ten seconds.
    wait(lambda: not any(queue.get("growth") for queue in site.queues()), "the rates are steady")
    browser.wait(lambda: browser.row("orders/audit")["Empty in"] == "never", "shows the steady rates")
    audit = browser.row("orders/audit")
    assert [audit[name] for name in ("Channel", "Waiting", "Finished/s", "Empty in")] == [
        "orders/audit no consumer", str(10 * count), "0", "never"]
    assert re.fullmatch(r"(\d+ min )?\d+ s", audit["Oldest"])
    browser.press("Dead letters")
    browser.wait(lambda: browser.rows()[:1] == ["mails/smtp"], "is sorted")
    browser.type("/", "bi or")
    browser.wait(lambda: browser.rows() == ["orders/billing"], "searches while it is typed")
    browser.press("orders/billing")
    browser.shows("2 consumers", f"{2 * count} connections", "retention = 1h", shop.ODD)
    assert [row.split()[0] for row in browser.rows()] == ["slow", "fast"]
    assert browser.row(browser.rows()[1])["Finished"] == str(6 * count)
    check(browser, site, "cut")


def test_all_members_are_listed(site, browser):
    _, tag, verdict = TROUBLES[site.trouble]
    last = site.last.http
    go(browser, site, "/nodes")
    check(browser, site, "killed", checks.ALL_LOOKS)
    names = sorted(node.http for node in site.cluster.nodes)
    assert browser.rows() == names
    row = browser.row(last)
    left, only_here = ("1", "0") if site.trouble == "drained" else ("15", "15")
    # The figures of a node that does not answer come with their age.
    age = r" \(.+ ago\)" if site.trouble == "killed" else ""
    assert row["Node"] == f"{last} {tag}"
    assert re.fullmatch(left + age, row["Unfinished"]) and re.fullmatch(only_here + age, row["Only here"]), row
    browser.press(last)
    if site.trouble == "killed":
        browser.shows("ago, 15 messages are stored only on its disk")
    else:
        browser.shows(f"Losing its disk would lose {'no' if only_here == '0' else only_here} message")
    assert browser.heading() == f"{last} {tag}"
    assert "orders/audit" in browser.rows()
    check(browser, site, "drained")
    go(browser, site, "/cluster", "cut")
    assert browser.heading() == verdict
    assert [cell.split()[0] for cell in browser.all(".views tbody th")] == names


def test_a_message_is_published_and_found(site, browser):
    go(browser, site, "/topics/orders", "killed")
    browser.press("Publish a test message…")
    browser.fill("Body of the message", '{"test":[1,"<b>"]}', Keys.TAB, Keys.ENTER)
    browser.shows("Published.")
    go(browser, site, "/topics/orders/audit/messages?contains=test", "drained")
    assert browser.all(".cards pre") == ['{ "test":[ 1, "<b>" ] }']
    assert re.search(f"published (yesterday )?{TIME}", browser.text())
    browser.shows("1 of ")


def test_dead_letters_are_returned_and_dropped_one_by_one(site, browser):
    def tick_first():
        browser.focus(browser.all(".letters th code")[0])
        browser.type(Keys.SPACE)

    count = 2 * len(site.reached)
    go(browser, site, "/topics/mails/smtp")
    browser.shows(f"Dead letters ({count})")
    browser.press("Open the dead letters")
    browser.shows(f"{count} dead letters, the newest first")
    check(browser, site, "killed")
    tick_first()
    browser.press("Return selected")
    browser.shows("Returned to the channel: 1 dead letter.", f"{count - 1} dead letters, the newest first")
    wait(lambda: sum(node.channel("mails", "smtp")["in_flight_count"] for node in site.reached) == 1,
         "a consumer has it again")
    tick_first()
    browser.press("Drop selected…")
    browser.press("Drop it")
    browser.shows("Dropped permanently: 1 dead letter.", f"{count - 2} dead letters, the newest first")


def test_replay_counts_first(site, browser):
    again = 7 * len(site.reached)
    go(browser, site, "/topics/orders/billing")
    browser.press("Replay…")
    browser.fill("Replay from", "1d", Keys.ENTER)
    browser.shows(f"to be redelivered: {again}", "dropped permanently: 0", "have messages back to")
    check(browser, site, "drained")
    browser.press("Replay")
    browser.shows(f"The replay redelivers {again} messages and drops no messages")
    assert ("1 node is down, and will apply this" in browser.text()) == (site.trouble != "drained")


def test_policies_and_copies_are_edited(site, browser):
    text = f'{shop.POLICIES}\n[[policy]]\ntopic = "orders"\nchannel = "audit"\nmax_messages = 500\n'
    go(browser, site, "/policies", "cut")
    browser.fill("The policies, in TOML", text, Keys.TAB, Keys.ENTER)
    browser.shows("Saved.")
    wait(lambda: all(node.policies() == text for node in site.reached), "the nodes have the policies")
    go(browser, site, "/topics/orders/audit")
    browser.shows("max_messages = 500 (policy 3)")
    go(browser, site, "/topics/orders")
    browser.press("Replicas…")
    browser.fill("Replication factor of the topic", "2", Keys.ENTER)
    browser.shows("Its messages get this number of replicas.")
    site.reached[0].publish("orders", "with a copy")
    go(browser, site, "/copies", "killed")
    browser.wait(lambda: browser.row("orders").get("Nodes wanted") == "2", "lists the topic")


def test_the_login_counts_on_another_node(site, browser):
    site.proxy.node = site.cluster.nodes[1]
    browser.open(site.proxy, "/topics/mails")
    browser.press("Pause")
    browser.shows("Paused on every node.")
    assert ("will apply this when it is back" in browser.text()) == (site.trouble != "drained")
    assert all(node.topics()["mails"]["paused"] for node in site.reached)
    site.proxy.node = site.cluster.nodes[0]


def test_the_trouble_ends_without_a_reload(site, browser):
    {"drained": finish_the_drain, "killed": replace_the_node, "cut": mend_the_network}[site.trouble](site, browser)


def finish_the_drain(site, browser):
    last = site.last
    go(browser, site, "/nodes")
    *_, slow, _ = site.cluster.consumers
    slow.close()
    browser.shows("drained, nothing left")
    browser.press("End the drain")
    browser.shows("The node accepts messages again.")
    last.publish("orders", "taken")


def replace_the_node(site, browser):
    dead = site.last.http
    go(browser, site, "")
    assert browser.all(".health .error .level") == ["Error"] and "members forget" not in browser.text()
    browser.press(f"Forget this node {dead}…")
    browser.shows("15 messages are stored only on its disk.")
    browser.press("Forget it")
    browser.shows("The node is forgotten.", "2 nodes")
    assert dead not in browser.text()
    new = site.cluster.add()
    browser.shows("3 nodes", new.http)


def mend_the_network(site, browser):
    site.cluster.cut()
    browser.open(site.proxy, "/cluster")
    browser.shows("down or unreachable")
    machines.heal()
    browser.shows("All 3 members see each other", "went down")
