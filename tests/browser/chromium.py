"""A headless Chromium that is used as a person does: by the names of things, and by keyboard."""

import json
import os
import shutil
from contextlib import contextmanager, suppress
from urllib.parse import urlsplit

from cluster import ANSWER_SECONDS, wait
from harness.machines import SUBNET
from selenium import webdriver
from selenium.common.exceptions import WebDriverException
from selenium.webdriver.common.action_chains import ActionChains
from selenium.webdriver.common.keys import Keys

DESKTOP = (1440, 900)
PHONE = (390, 844)

# A name of this machine. Browsers trust it less than a loopback address, as they do any site without HTTPS.
PROXY_NAME = "proxy.test"
OWN_HOSTS = ("127.0.0.", SUBNET, PROXY_NAME)

# Gives the keyboard to a control. It looks and acts in one step, since fresh figures replace what was found before,
# and leave a page alone that is in use.
FOCUS = """
const label = element => element.labels?.[0]?.innerText;
const name = element => (element.getAttribute("aria-label") ?? label(element) ?? element.textContent).trim();
const found = [...document.querySelectorAll("a, button, input, select, textarea, summary")]
  .filter(element => name(element) === arguments[0] && element.checkVisibility());
if (found.length > 1) throw new Error(`${found.length} controls are called ${arguments[0]}`);
found[0]?.focus();
return found.length === 1 && document.activeElement === found[0];
"""

FIGURE = """
const terms = [...document.querySelectorAll(".figures dt")];
return terms.find(term => term.innerText.trim() === arguments[0])?.nextElementSibling.firstChild.data.trim() ?? "";
"""
TEXTS = "return [...document.querySelectorAll(arguments[0])].map(one => one.innerText)"
ROWS = """
const body = document.querySelector("#topics tbody, main:not(:has(#topics)) tbody");
return [...body?.rows ?? []].map(row => row.dataset.row);
"""
CELLS = """
const row = [...document.querySelectorAll("tr")].find(one => one.dataset.row === arguments[0]);
const heads = row?.closest("table").tHead.rows[0].cells;
const cell = (one, index) => [heads[index].textContent, one.innerText.split("\\n")[0].trim()];
return Object.fromEntries([...row?.cells ?? []].map(cell));
"""


class Browser:
    """One window. `origin` is where its pages come from."""

    def __init__(self):
        options = webdriver.ChromeOptions()
        # The shell loads a page in a third of the time, because it has no window around it.
        options.binary_location = _program("chromium-headless-shell", "chromium", "chromium-browser", "google-chrome")
        options.add_argument("--headless=new")
        # All pages share one process, and none is kept after it is left.
        options.add_argument("--disable-gpu")
        options.add_argument("--disable-site-isolation-trials")
        options.add_argument("--disable-features=RenderDocument,BackForwardCache,ProactivelySwapBrowsingInstance")
        # Nothing but the nodes is asked for anything.
        options.add_argument(
            f"--host-resolver-rules=MAP {PROXY_NAME} 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.*, EXCLUDE {SUBNET}*")
        options.add_argument("--no-proxy-server")
        options.add_argument("--disable-background-networking")
        options.add_argument("--hide-scrollbars")
        if os.geteuid() == 0:
            options.add_argument("--no-sandbox")  # Chromium does not start as root with it.
        options.set_capability("goog:loggingPrefs", {"browser": "INFO", "performance": "ALL"})
        service = webdriver.ChromeService(_program("chromedriver"))
        self.driver = webdriver.Chrome(options, service)
        self.driver.set_page_load_timeout(ANSWER_SECONDS)
        self.driver.set_script_timeout(ANSWER_SECONDS)
        self.origin = None
        self.look()

    def close(self):
        # Debian starts the shell from a script, and the driver would end only that script.
        with suppress(WebDriverException):
            self._tell("Browser.close")
        self.driver.quit()

    def look(self, size=DESKTOP, scheme="light", scale=1):
        """The size of the window, and what the system's colours are."""
        width, height = size
        self._tell("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=scale,
                   mobile=size == PHONE)
        self._tell("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])

    def _tell(self, command, **arguments):
        return self.driver.execute_cdp_cmd(command, arguments)

    def open(self, node, path=""):
        """A page of the admin, of one node."""
        self.origin = f"http://{node.http}"
        self.driver.get(f"{self.origin}/admin{path}")

    def log_in(self, node, name, path=""):
        """Opens a page that leads to the login, and types the secret of this user."""
        self.open(node, path)
        self.wait(lambda: self.run("return document.activeElement?.id") == "secret", "offers the field of the secret")
        self.fill("Secret", f"{name}'s secret", Keys.ENTER)

    def leave(self):
        """Ends what its pages do."""
        self.driver.get("about:blank")

    def end_sessions(self):
        self._tell("Network.clearBrowserCookies")

    def load(self, source):
        """Runs a library in the page."""
        self._tell("Runtime.evaluate", expression=source)

    @contextmanager
    def running_first(self, source):
        """Runs a script in each new page, before the page's own."""
        added = self._tell("Page.addScriptToEvaluateOnNewDocument", source=source)
        try:
            yield
        finally:
            self._tell("Page.removeScriptToEvaluateOnNewDocument", **added)

    def run(self, script, *arguments):
        return self.driver.execute_script(script, *arguments)

    def text(self):
        """What can be read in the page's main part."""
        return self.run("return document.getElementById('main')?.innerText ?? ''")

    def figure(self, name):
        """The number of this name in the page's head."""
        return self.run(FIGURE, name)

    def all(self, selector):
        """The texts of all elements of this kind, each on one line."""
        return [" ".join(text.split()) for text in self.run(TEXTS, selector)]

    def troubles(self):
        """The lines about the health of the cluster."""
        return self.all(".health .what, .health .well")

    def rows(self):
        """The names of the rows of the first table, or on the first page those of the topics."""
        return self.run(ROWS)

    def row(self, name):
        """The cells of a row, by the heads of their columns; none if there is no such row."""
        return self.run(CELLS, name)

    def heading(self):
        return self.run("return document.querySelector('h1')?.innerText")

    def wait(self, condition, what, seconds=ANSWER_SECONDS):
        """What `condition` returns as soon as that is something."""
        return wait(condition, what, seconds, self.text)

    def shows(self, *texts, seconds=ANSWER_SECONDS):
        """Waits until the page says all of it."""
        self.wait(lambda: all(text in self.text() for text in texts), f"shows {texts}", seconds)

    def press(self, name):
        """Goes to the control of this name and presses Enter."""
        self.focus(name)
        self.type(Keys.ENTER)

    def focus(self, name):
        self.wait(lambda: self.run(FOCUS, name), f"has {name!r}")

    def fill(self, name, text, *keys):
        """Replaces the text of the field of this name, then presses `keys`."""
        self.focus(name)
        self.run("document.activeElement.select()")
        self._tell("Input.insertText", text=text)
        if keys:
            self.type(*keys)

    def type(self, *keys):
        """Keys for what has the focus."""
        ActionChains(self.driver, duration=0).send_keys(*keys).perform()

    def point(self, x, y):
        """Moves the mouse to a place in the window."""
        self._tell("Input.dispatchMouseEvent", type="mouseMoved", x=x, y=y)

    def touch(self, x, y):
        """Puts a finger on a place in the window, and lifts it."""
        self._tell("Input.dispatchTouchEvent", type="touchStart", touchPoints=[{"x": x, "y": y}])
        self._tell("Input.dispatchTouchEvent", type="touchEnd", touchPoints=[])

    def controls(self):
        """Role and name of everything that can be used, as a screen reader has them."""
        nodes = self._tell("Accessibility.getFullAXTree")["nodes"]
        for node in nodes:
            properties = {one["name"]: one["value"].get("value") for one in node.get("properties", [])}
            if not node["ignored"] and properties.get("focusable") and node["role"]["value"] != "RootWebArea":
                yield node["role"]["value"], node.get("name", {}).get("value", "").strip()

    def names(self):
        """What everything that can be used is called."""
        return {name for _, name in self.controls()}

    def complaints(self):
        """What went wrong since the last call: messages in the console, and requests to another server."""
        # Chromium also notes that a page itself is a refusal, or about what does not exist.
        own = f"{self.driver.current_url} - Failed to load resource: the server responded with a status of 40"
        found = [entry["message"] for entry in self.driver.get_log("browser") if not entry["message"].startswith(own)]
        for entry in self.driver.get_log("performance"):
            event = json.loads(entry["message"])["message"]
            if event["method"] == "Network.requestWillBeSent":
                url = event["params"]["request"]["url"]
                if not url.startswith("data:") and not urlsplit(url).hostname.startswith(OWN_HOSTS):
                    found.append(f"a request to {url}")
        return found


def _program(*names):
    found = next(filter(None, map(shutil.which, names)), None)
    assert found, f"none of these is installed: {', '.join(names)}"
    return found
