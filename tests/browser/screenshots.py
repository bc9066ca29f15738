"""Makes the pictures of the web admin and of the simulator in docs/images anew.

    .ci/run pictures

The nodes are a small shop's, busy for six minutes. They live in a network of their own with names of their
own, so that the pictures show what a user sees.
"""

import math
import multiprocessing
import os
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

from chromium import Browser
from cluster import PORTS, Cluster, Consumer
from harness.wire import MESSAGE, request

IMAGES = Path(__file__).parents[2] / "docs/images"
HOSTS = {f"queue-{number}": f"127.0.0.1{number}" for number in range(1, 5)}

PICTURES = [
    # File, page, size of the window, colours.
    ("admin", "", (1280, 900), "light"),
]

SIMULATIONS = [
    # File, command that writes a page, size of the window, the moment in milliseconds, whether to zoom in on it.
    ("split-brain", "run split-brain --html page.html", (1400, 1400), 25_000, False),
    ("split-brain-messages", "run split-brain --html page.html", (1400, 1100), 15_000, True),
    ("hundred", "run hundred --html page.html", (1400, 1034), 30_000, False),
    ("what-if", "what-if --nodes 5 --zones a,b --safety machine --gateway --topic orders=500 "
     "--outage lose-zone-b --html .", (1400, 1300), 25_000, False),
]
# Uses the page's controls, and returns when it has drawn the result.
SHOW_MOMENT = """
const [moment, zoom, done] = arguments;
const slider = document.getElementById("scrub");
slider.value = moment;
slider.dispatchEvent(new Event("input"));
if (zoom) document.getElementById("near").click();
requestAnimationFrame(done);
"""

# The charts get one value every ten seconds.
BUSY_SECONDS = 370
STEP_SECONDS = 0.5

# Messages per second of each topic, and of each channel how many consumers it has and how long one takes for a message.
TOPICS = {
    "emails": (15, {"smtp": (3, 0.08)}),
    "images.resize": (8, {"thumbnails": (2, 0.3)}),
    "inventory": (10, {"search-index": (1, 0.02), "warehouse": (2, 0.05)}),
    "orders": (40, {"billing": (3, 0.03), "shipping": (2, 0.02), "audit": (1, 0.005)}),
    "page-views": (90, {"analytics": (2, 0.01), "recommendations": (2, 0.025)}),
    "payments": (12, {"fraud-check": (1, 0.1), "ledger": (2, 0.02)}),
}
LIBRARIES = ("go-nsq/1.1.0", "pynsq/0.9.1", "nsqjs/0.13.0")
# One message of so many is given back once.
REQUEUED_OF = 50


class Worker(Consumer, threading.Thread):
    """A consumer that works."""

    def __init__(self, node, topic, channel, number, seconds):
        threading.Thread.__init__(self, daemon=True)
        name = f"{channel}-{number}"
        Consumer.__init__(self, node, topic, channel, 5, client_id=name, hostname=f"{name}.shop.example",
                          user_agent=LIBRARIES[len(topic) % len(LIBRARIES)])
        self._seconds = seconds
        self.start()

    def run(self):
        taken = 0
        while True:
            kind, body = self.read()
            if kind == MESSAGE:
                taken += 1
                attempts, message = body[8:10], body[10:26].decode()
                time.sleep(self._seconds)
                is_first = attempts == b"\0\1"
                back = is_first and taken % REQUEUED_OF == 0
                self.send(f"REQ {message} 2000" if back else f"FIN {message}")


def trade(nodes):
    """Publishes and consumes without end, with a day's ups and downs in short."""
    for topic, (_, channels) in TOPICS.items():
        for channel, (count, seconds) in channels.items():
            for number in range(count):
                for node in nodes:
                    Worker(node, topic, channel, number + 1, seconds)
    owed = dict.fromkeys(TOPICS, 0)
    while True:
        now = time.monotonic()
        for index, (topic, (rate, _)) in enumerate(TOPICS.items()):
            owed[topic] += rate * STEP_SECONDS * (1 + 0.4 * math.sin(now / 7 + index) + 0.2 * math.sin(now * 1.7))
            count = int(owed[topic])
            owed[topic] -= count
            if count:
                node = nodes[int(now / STEP_SECONDS + index) % len(nodes)]
                body = "\n".join(f'{{"number": {number}}}' for number in range(count))
                # `Node.publish` checks that the node runs, which only its parent process can do.
                request(node.address("http"), "POST", f"/mpub?topic={topic}", body.encode())
        time.sleep(STEP_SECONDS)


def take(browser, name, path, size, scheme):
    """A picture of the whole page, without its foot."""
    height = browser.run("return Math.ceil(document.querySelector('footer').getBoundingClientRect().top)")
    browser.look((size[0], height), scheme)
    save(browser, name)


def take_simulation(browser, name, arguments, size, moment, zoom):
    """A picture of the top of the simulator's report."""
    with tempfile.TemporaryDirectory() as directory:
        command = [os.environ["GRAPEVINE"], "simulate", *arguments.split()]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL, cwd=directory)
        (page,) = Path(directory).glob("*.html")
        browser.look(size)
        browser.driver.get(f"file://{page}")
        browser.driver.execute_async_script(SHOW_MOMENT, moment, zoom)
        save(browser, name)


def save(browser, name):
    file = IMAGES / f"{name}.png"
    browser.driver.save_screenshot(str(file))
    subprocess.run(["pngquant", "--force", "--ext=.png", "--strip", "--speed=1", "64", file], check=True)
    print(f"{file}: {file.stat().st_size / 1000:.0f} kB")


def main():
    cluster = Cluster(0)
    for name in HOSTS:
        # Each node's machine has a name of its own.
        cluster.add(flags=["-safety=machine"], host=name, ports=PORTS,
                    wrap=("unshare", "--uts", "sh", "-c", 'hostname "$0" && exec "$@"', name))
    nodes = cluster.nodes
    for topic in TOPICS:
        cluster.publish(topic)
    # A process of its own, whose many connections end with it. It is forked, because nodes cannot be pickled.
    trading = multiprocessing.get_context("fork").Process(target=trade, args=(nodes,), daemon=True)
    trading.start()
    browser = Browser()
    windows = []
    for _, path, size, scheme in PICTURES:
        # Curves grow while a page can be seen, so each has a window.
        browser.driver.switch_to.new_window("window")
        windows.append(browser.driver.current_window_handle)
        browser.look(size, scheme)
        # The browser resolves no names.
        browser.driver.get(f"http://{HOSTS[nodes[0].host]}:{PORTS['http']}/admin{path}")
    time.sleep(BUSY_SECONDS)
    for window, picture in zip(windows, PICTURES, strict=False):
        browser.driver.switch_to.window(window)
        take(browser, *picture)
    for picture in SIMULATIONS:
        take_simulation(browser, *picture)
    browser.close()
    trading.terminate()
    trading.join()
    cluster.close()


def in_own_network():
    """Runs this program again where only its own nodes are, under their names."""
    with tempfile.NamedTemporaryFile("w", prefix="hosts-") as hosts:
        hosts.write("127.0.0.1 localhost\n" + "".join(f"{address} {name}\n" for name, address in HOSTS.items()))
        hosts.flush()
        script = 'ip link set lo up && mount --bind "$0" /etc/hosts && exec "$@"'
        command = ["unshare", "--map-root-user", "--net", "--mount", "--uts", "sh", "-c", script, hosts.name,
                   sys.executable, __file__, "here"]
        return subprocess.run(command, check=False).returncode


if __name__ == "__main__":
    sys.exit(main() if sys.argv[1:] == ["here"] else in_own_network())
