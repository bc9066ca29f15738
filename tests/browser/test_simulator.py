"""The pages that `grapevine simulate` writes."""

import json
import subprocess
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

import checks
import pytest
from chromium import DESKTOP, PHONE
from cluster import ANSWER_SECONDS, PROGRAM
from selenium.webdriver.common.keys import Keys
from selenium_axe_python import Axe

# The zone of each node.
ZONES = {"kiwi": "east", "lime": "west", "mango": "east", "nectarine": "west", "olive": "east"}
MARKUP_NODE = "<u>n</u>&amp;"
MARKUP_ZONE = "</script><u>z"
LATE = f"""
schema = 2
cluster.names = ["kiwi", "lime", "{MARKUP_NODE}"]
fault = [{{ at = "5s", for = "15s", partition.isolate = 2 }}]
expect.lookups_agree = "heal + 1ms"
"""

FIGURES = """
const groups = [...document.querySelector(".figures").children];
return groups.map(one => [one.querySelector(".term").firstChild.data, one.querySelector("dd").innerText]);
"""
# Without the tooltips and notes that are inside them.
DRAWN_TEXTS = """
return [...document.querySelectorAll(`#picture ${arguments[0]}`)].map(one => one.firstChild?.data ?? "");
"""
IS_DRAWN = "return document.getElementById('picture').width.baseVal.value === plots.clientWidth && !!clock.innerText"
CLIPPED_TEXTS = """
const frame = document.getElementById("picture").getBoundingClientRect();
const isOutside = box => box.left < frame.left - 1 || box.right > frame.right + 1;
return [...document.querySelectorAll("#picture text")].filter(one => isOutside(one.getBoundingClientRect()))
  .map(one => one.textContent);
"""
# A tooltip that leaves the window cannot be read, and makes the page scroll sideways.
WIDTH_WITH_TOOLTIPS = """
const widths = [...document.querySelectorAll(".term")].map(term => {
  term.focus({ preventScroll: true });
  return term.lastElementChild.getBoundingClientRect().right;
});
document.activeElement.blur();
return Math.max(document.documentElement.scrollWidth, ...widths);
"""


class QuietHandler(SimpleHTTPRequestHandler):
    def log_message(self, *_):
        pass


class Pages:
    """Writes pages into a folder, which is served at `origin`."""

    def __init__(self, folder, origin):
        self.folder = folder
        self.origin = origin

    def simulate(self, *arguments, code=0):
        done = subprocess.run([PROGRAM.resolve(), "simulate", *arguments], cwd=self.folder, capture_output=True,
                              text=True, timeout=3 * ANSWER_SECONDS, check=False)
        assert done.returncode == code, done.stderr + done.stdout
        return done.stdout

    def what_if(self, zones, outage, *flags):
        """The address of the outage's page, and its results. `zones` has the zone of each node."""
        for number, (node, zone) in enumerate(zones.items()):
            path = self.folder / f"{number}.toml"
            path.write_text(f'broadcast_address = "{node}"\ntopology_zone = "{zone}"\nreplicas = ["2"]\n')
            flags += ("--config", path)
        answer = self.simulate("what-if", "--topic", "orders=20", "--outage", outage, "--html", ".", "--json", *flags)
        played = json.loads(answer)["outages"][0]
        return f"{self.origin}/{played['name']}.html", played["results"]


@pytest.fixture(scope="module")
def pages(tmp_path_factory):
    folder = tmp_path_factory.mktemp("pages")
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(QuietHandler, directory=folder)) as server:
        threading.Thread(target=server.serve_forever).start()
        yield Pages(folder, f"http://127.0.0.1:{server.server_port}")
        server.shutdown()


@pytest.fixture(scope="module")
def lost_zone(pages):
    return pages.what_if(ZONES, "lose-zone-west")


def wait_until_drawn(browser):
    browser.wait(lambda: browser.run(IS_DRAWN), "has drawn the run at this width")


def open_page(browser, address):
    browser.driver.get(address)
    wait_until_drawn(browser)


def looks_right(browser, looks=checks.ALL_LOOKS):
    """In each look, axe's rules hold, and nothing is wider than the window."""
    browser.load(checks.AXE)
    for size, scheme, options in looks:
        browser.look(size, scheme)
        wait_until_drawn(browser)
        found = browser.driver.execute_async_script(checks.RUN_AXE, options)
        assert not found, f"{size}, {scheme}: {Axe.report(found)}"
        assert browser.run(WIDTH_WITH_TOOLTIPS) <= size[0], size
        assert browser.run(CLIPPED_TEXTS) == [], size


def test_what_if_leads_with_the_figures_of_messages(browser, lost_zone):
    address, results = lost_zone
    open_page(browser, address)
    assert f"{results['acknowledged']:,} acknowledged messages" in browser.heading()
    assert "none was lost" in browser.heading()
    figures = browser.run(FIGURES)
    counted = ["acknowledged", "lost", "delivered twice", "out of order", "refused"]
    assert figures[:5] == [[name, f"{results[name.replace(' ', '_')]:,}"] for name in counted]
    timed = ["longest wait of a publisher", "longest wait of a message", "time with one replica"]
    assert [name for name, _ in figures[5:8]] == timed
    looks_right(browser)


def test_lanes_show_publishes_backlog_and_failovers(browser, lost_zone):
    open_page(browser, lost_zone[0])
    assert {"Publishes", "Backlog", "Failovers"} <= set(browser.run(DRAWN_TEXTS, ".heading"))
    for curve in ["acknowledged", "backlog"]:
        assert browser.run(f"return document.querySelector('#picture .flow.{curve}').getBBox().height") > 10
    failovers = browser.run(DRAWN_TEXTS, ".takeover.failover title")
    assert {text.split()[-1] for text in failovers} == {"lime", "nectarine"}


@pytest.mark.parametrize("size", [DESKTOP, PHONE])
def test_nodes_and_zones_keep_their_names(browser, lost_zone, size):
    browser.look(size)
    open_page(browser, lost_zone[0])
    assert sorted(browser.run(DRAWN_TEXTS, ".lane")) == list(ZONES)
    assert {"zone east", "zone west"} <= set(browser.run(DRAWN_TEXTS, ".sub"))
    assert "Zone west (nodes lime and nectarine)" in browser.all("header")[0]
    browser.run("document.getElementById('plots').focus()")
    browser.type(Keys.END)
    sentence = "Nodes lime and nectarine are not running."
    browser.wait(lambda: sentence in browser.all("#words li"), "names the lost nodes at the end of the run")


def test_long_names_keep_what_tells_them_apart(browser, pages):
    zones = {f"message-queue-{number}.example.org": f"europe-central-1{zone}" for number, zone in enumerate("aba")}
    browser.look(PHONE)
    open_page(browser, pages.what_if(zones, "power-cut")[0])
    assert sorted(name[-3:] for name in browser.run(DRAWN_TEXTS, ".lane")) == ["e-0", "e-1", "e-2"]
    assert {"1a", "1b"} <= {text[-2:] for text in browser.run(DRAWN_TEXTS, ".sub")}
    assert sorted(browser.run(DRAWN_TEXTS, ".lane title")) == [name.removesuffix(".example.org") for name in zones]
    assert browser.run("return [...document.querySelectorAll('.dot text')].map(one => one.textContent)") == list("012")
    looks_right(browser, checks.LOOKS[1:])


def test_markup_in_names_is_text(browser, pages):
    zones = {MARKUP_NODE: MARKUP_ZONE, "kiwi": "east", "lime": "east"}
    open_page(browser, pages.what_if(zones, "cut-zone", "--cut-for", "20s")[0])
    assert MARKUP_NODE in browser.run(DRAWN_TEXTS, ".lane")
    assert any(MARKUP_ZONE in text for text in browser.run(DRAWN_TEXTS, ".sub"))
    assert any(MARKUP_NODE in line for line in browser.all("#words li"))
    assert any(MARKUP_ZONE in line for line in browser.all("#story li"))
    assert browser.all("u") == []
    looks_right(browser, checks.LOOKS)


def test_page_without_brokers_speaks_of_gossip(browser, pages):
    pages.simulate("run", "cloned-disk", "--html", "gossip.html")
    open_page(browser, f"{pages.origin}/gossip.html")
    names = [name for name, _ in browser.run(FIGURES)]
    assert "to converge after healing" in names
    assert not {"messages", "lost", "acknowledged"} & set(names)
    lanes = set(browser.run(DRAWN_TEXTS, ".heading"))
    assert "Agreement" in lanes
    assert not {"Publishes", "Backlog", "Failovers"} & lanes
    looks_right(browser)


def test_missed_expectation_opens_at_its_deadline_and_follows_its_topic(browser, pages):
    (pages.folder / "late.toml").write_text(LATE)
    answer = pages.simulate("run", "late.toml", "--no-shrink", "--json", "--html", "late.html", code=1)
    topic = json.loads(answer)["promises"][0]["miss"]["topic"]
    open_page(browser, f"{pages.origin}/late.html")
    assert browser.all("#clock") == ["20.0 s"]
    assert browser.run("return document.getElementById('topic').value") == topic
    assert sorted(browser.all("#answers td:first-child")) == [MARKUP_NODE, "kiwi", "lime"]
    assert any(browser.all("#answers .bad"))
    assert browser.all("u") == []
    looks_right(browser)
    browser.run("document.getElementById('plots').focus()")
    browser.type(Keys.END)
    browser.wait(lambda: not any(browser.all("#answers .bad")), "shows right answers at the end of the run")
