"""The charts of the last hour and day."""

import re
from contextlib import ExitStack, closing

import checks
import pytest
from chromium import DESKTOP, PHONE
from cluster import Admin, Cluster, wait
from recorded import RESTART, WAITING_MAX, Recorded
from selenium.webdriver.common.keys import Keys

CHANNEL = "/topics/orders/billing"

# The place in the window of a part of the first chart's width.
PLACE = """
const plot = document.querySelector(".plot");
plot.scrollIntoView({ block: "center" });
const { left, top, width, height } = plot.getBoundingClientRect();
return { x: left + arguments[0] * width, y: top + height / 2 };
"""
# Labels that are outside of the window or cover each other, and a tooltip that is outside.
MISPLACED = """
const boxes = [...document.querySelectorAll(".plot text, .tip:not([hidden])")]
  .map(one => [one, one.getBoundingClientRect()]);
const covers = (a, b) => a.left < b.right && b.left < a.right && a.top < b.bottom && b.top < a.bottom;
const labels = boxes.filter(([one]) => one.matches("text"));
return [
  ...boxes.filter(([, box]) => box.left < 0 || box.right > arguments[0]),
  ...labels.filter(([one, box]) => labels.some(([other, its]) => other !== one && covers(box, its))),
].map(([one]) => one.textContent);
"""
LINES = "return [...document.querySelector('.plot').querySelectorAll('.line')].map(one => one.getAttribute('d'))"
OUTAGE = "return parseFloat(document.querySelector('.plot .outage').getAttribute('width'))"
LABELS = "return [...document.querySelector('.plot').querySelectorAll(arguments[0])].map(one => one.textContent)"


@pytest.fixture(scope="module")
def unwatched():
    """Two nodes with 5 messages each, which have paused the channel while no page was open."""
    with closing(Cluster(2)) as cluster:
        for node in cluster.nodes:
            node.create("orders", "billing")
        cluster.publish("orders", 5)
        wait(lambda: all(node.get("/health/report", topic="orders", channel="billing")["found"]
                         for node in cluster.nodes), "the channel is measured")
        cluster.nodes[0].ask("POST", "/cluster/pause", topic="orders", channel="billing")
        yield cluster


@pytest.fixture(scope="module")
def nodes(unwatched):
    """The same nodes with a long history. The second one has restarted."""
    with ExitStack() as stack:
        yield [stack.enter_context(closing(Recorded(node, since)))
               for node, since in zip(unwatched.nodes, (0, RESTART), strict=True)]


@pytest.fixture(scope="module")
def admin(nodes):
    with closing(Admin(nodes)) as admin:
        yield admin


def tip(browser):
    return " ".join(browser.all(".tip:not([hidden])"))


@pytest.mark.parametrize("span, minutes", [("Last hour", 10), ("Last day", 240)])
def test_charts_have_axes_and_marks_in_every_look(admin, nodes, browser, span, minutes):
    browser.open(admin, CHANNEL)
    browser.press(span)
    browser.wait(lambda: "#history" in browser.driver.current_url and browser.all(".spans [aria-current]") == [span],
                 "has that span")
    assert browser.run(LABELS, ".value") == ["0", "5k", "10k", "15k"]
    first, second, *others = (60 * int(one[:2]) + int(one[3:]) for one in browser.run(LABELS, ".time"))
    assert (second - first) % 1440 == minutes and len(others) == 4
    restarted = nodes[1].http
    assert [re.sub(r".*:\d\d \S+ ", "", line, count=1) for line in browser.all(".events li")[:3]] == [
        "orders/billing was resumed", "Policies were changed by <b>ann</b> at n1", "orders/billing was paused"]
    browser.shows(f"{restarted} started", f"{restarted} became unreachable", f"leave out {restarted} from")
    assert browser.run(OUTAGE) == pytest.approx(3, abs=0.5), "only the outage is red"
    assert len(browser.run(LABELS, ".mark")) == 5
    for size in DESKTOP, PHONE:
        browser.look(size)
        assert not browser.run(MISPLACED, size[0])
    browser.look()
    checks.all_hold(browser, checks.ALL_LOOKS if minutes == 10 else checks.LOOKS[1:])


def test_a_pointer_shows_the_values_of_all_charts_and_what_is_missing(admin, nodes, browser):
    browser.open(admin, "/topics/orders")
    browser.point(**browser.run(PLACE, 0.68))
    assert f"Waiting: {2 * WAITING_MAX:,}" in tip(browser)
    assert {"Finished 0/s", "Oldest message 9 min 0 s"} < set(browser.all(".reading"))
    browser.point(**browser.run(PLACE, 0.5))
    assert "orders/billing was paused" in tip(browser)
    browser.point(**browser.run(PLACE, 0.1))
    assert tip(browser).endswith(f"Waiting: 7 Without {nodes[1].http}")
    browser.point(x=1, y=1)
    assert not tip(browser) and browser.all(".reading")[0] == "Waiting 14"


def test_a_touch_shows_values_that_stay_and_fit_the_phone(admin, nodes, browser):
    browser.look(PHONE, "dark")
    browser.open(admin, f"/nodes/{nodes[1].http}")
    # The charts begin with the node's first event, at 17 % of the hour.
    for part, text in (0.01, "Waiting: no data"), (0.39, "was paused"), (0.52, "Policies"), (0.99, "Waiting: 7"):
        browser.touch(**browser.run(PLACE, part))
        browser.wait(lambda text=text: text in tip(browser), f"has {text}")
        assert not browser.run(MISPLACED, PHONE[0])


def test_keys_move_through_a_chart_and_fresh_figures_leave_the_cursor(admin, unwatched, browser):
    browser.open(admin, "/topics/orders")
    browser.run("document.querySelector('.plot').focus()")
    assert tip(browser).endswith("Waiting: 14")
    browser.type(*[Keys.PAGE_DOWN] * 4, Keys.ARROW_RIGHT, Keys.ARROW_RIGHT)
    before = tip(browser)
    assert before.endswith(f"Waiting: {2 * WAITING_MAX:,}")
    unwatched.nodes[0].create("orders", "fresh")
    browser.shows("2 channels")
    assert tip(browser) == before
    assert browser.run("return document.activeElement.ariaValueText") == before.replace(" Waiting", ", Waiting")
    browser.type(Keys.ESCAPE)
    assert not tip(browser)


def test_a_stock_nsqd_is_missing_and_not_zero(unwatched, nodes, browser):
    with closing(Recorded(unwatched.nodes[1], None)) as stock, closing(Admin([nodes[0], stock])) as admin:
        browser.open(admin, "/history")
        browser.shows(f"The charts leave out {stock.http}. A stock nsqd keeps no history.")
        assert all(browser.run(LINES))
        assert browser.run("return document.querySelector('.plot .partial').getAttribute('width')") == "100.00%"
        browser.open(admin, f"/nodes/{stock.http}")
        browser.shows("keeps no history")
        assert not browser.all(".chart")
        browser.leave()


def test_a_question_moves_nothing_and_no_figure_is_alone_in_its_row(admin, browser):
    tops = "return [...document.querySelectorAll('.figures > div')].map(one => one.offsetTop)"
    for size in (1280, 900), (1000, 900), PHONE:
        browser.look(size)
        browser.open(admin, CHANNEL)
        before = browser.run(tops)
        assert len(before) == 9 and before[-1] == before[-2]
        browser.press("Empty the channel…")
        assert browser.run(tops) == before


# It comes last, because it kills a node.
def test_nodes_remember_what_happened_while_no_page_was_open(unwatched, browser):
    first, second = unwatched.nodes

    def is_recorded():
        histories = [node.get("/history", topic="orders", channel="billing") for node in (first, second)]
        return all(one["samples"]["waiting"][-1] == 5 and one["events"][-1]["kind"] == "paused" for one in histories)

    wait(is_recorded, "both nodes have a sample")
    browser.open(first, CHANNEL)
    browser.wait(lambda: browser.all(".reading")[0] == "Waiting 10", "has the sum")
    assert sum(line.endswith("orders/billing was paused") for line in browser.all(".events li")) == 1
    assert len(browser.run(LABELS, ".time")) < 6, "the charts of a young cluster have only its minutes"
    second.kill()
    browser.shows(f"The charts leave out {second.http}. A node that does not answer")
