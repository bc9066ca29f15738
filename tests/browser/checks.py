"""What holds for every page, whatever it shows."""

from itertools import pairwise
from pathlib import Path

from chromium import DESKTOP, PHONE
from selenium.webdriver.common.keys import Keys
from selenium_axe_python import Axe

# Where the keyboard goes from the top of the page, and whether that can be seen. `order` is the place in the document.
WATCH_FOCUS = """
document.body.tabIndex = -1;
document.body.focus();
document.body.removeAttribute("tabindex");
const all = [...document.querySelectorAll("*")];
window.visited = [];
document.addEventListener("focusin", ({ target }) => {
  const { left, top, right, bottom } = target.getBoundingClientRect();
  const { outlineStyle, outlineWidth } = getComputedStyle(target);
  visited.push({
    name: `${target.localName} ${target.textContent.trim().slice(0, 40)}`, order: all.indexOf(target),
    left, right, top: top + scrollY, bottom: bottom + scrollY,
    shows: outlineStyle !== "none" && parseFloat(outlineWidth) > 0,
  });
});
"""
CONTROLS = """
const controls = "a[href], button, summary, input:not([type=hidden]), select, textarea, [tabindex='0']";
return [...document.querySelectorAll(controls)].filter(element => element.checkVisibility()).length
"""
# Fresh figures would add and remove controls in the middle of a check.
PRESS_UPDATES = "document.querySelector('#hands button')?.click()"
SET_OPEN = "for (const one of document.querySelectorAll('details')) one.open = arguments[0]"
# A phone's window grows with what is too wide for it, so its own width is of no use here.
MISFITS = """
const [width] = arguments;
const box = one => one.getBoundingClientRect();
const wide = [...document.querySelectorAll("body *")]
  .filter(one => box(one).right > width && !one.parentElement.closest(".scroll"));
const narrow = [...document.querySelectorAll(".ask > form, pre")].filter(one => box(one).width < 300);
const edges = [".brand", "h1", "footer"].map(name => {
  const one = document.querySelector(name);
  return box(one).left + parseFloat(getComputedStyle(one).paddingLeft);
});
return [...wide, ...narrow].map(one => one.outerHTML.slice(0, 200))
  .concat(new Set(edges).size > 1 ? [`left edges: ${edges}`] : []);
"""
AXE = Path(Axe(None).script_url).read_text()
RUN_AXE = """
const [options, done] = arguments;
axe.run({ resultTypes: ["violations"], ...options }).then(found => done(found.violations));
"""
# Size, colours, and axe's options. The structure is the same in each look, so it is checked in the first alone.
LOOKS = [
    (DESKTOP, "light", {"rules": {"label-content-name-mismatch": {"enabled": True}}}),
    (PHONE, "dark", {"runOnly": ["color-contrast", "link-in-text-block", "scrollable-region-focusable"]}),
]
# Colours do not depend on the size, so a few pages are enough for the other two pairs.
ALL_LOOKS = [*LOOKS, *((*look, {"runOnly": ["color-contrast"]}) for look in ((DESKTOP, "dark"), (PHONE, "light")))]


def has_names(browser):
    """A screen reader can say what each control is."""
    controls = list(browser.controls())
    assert controls
    nameless = [role for role, name in controls if not name]
    assert not nameless, f"no accessible name: {nameless}"


def looks_right(browser, looks):
    """In each look, also for what is folded away: axe's rules hold, and only tables are wider than the window."""
    browser.load(AXE)
    browser.run(SET_OPEN, True)
    for size, scheme, options in looks:
        browser.look(size, scheme)
        found = browser.driver.execute_async_script(RUN_AXE, options)
        assert not found, f"{size}, {scheme}: {Axe.report(found)}"
        misfits = browser.run(MISFITS, size[0])
        assert not misfits, "\n".join([f"{size}:", *misfits])
    browser.run(SET_OPEN, False)
    browser.look()


def goes_by_keyboard(browser):
    """Tab reaches every control once, in the order of reading, and shows where it is."""
    count = browser.run(CONTROLS)
    browser.run(WATCH_FOCUS)
    browser.type(*[Keys.TAB] * count)
    visited = browser.run("return window.visited")
    names = [one["name"] for one in visited]
    assert len(visited) == count, f"{count} controls, but Tab went to {names}"
    assert all(one["shows"] for one in visited), f"no outline: {[one['name'] for one in visited if not one['shows']]}"
    for before, after in pairwise(visited):
        is_back = after["bottom"] <= before["top"] and after["left"] < before["right"]
        assert after["order"] > before["order"] and not is_back, f"{after['name']!r} after {before['name']!r}"


def all_hold(browser, looks=LOOKS):
    """All of this for the page that is open."""
    browser.run(PRESS_UPDATES)
    try:
        has_names(browser)
        goes_by_keyboard(browser)
        looks_right(browser, looks)
    finally:
        browser.run(PRESS_UPDATES)
