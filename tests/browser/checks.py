"""What holds for every page, whatever it shows."""

from itertools import pairwise

from chromium import PHONE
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
return [...document.querySelectorAll("a[href], button, summary, input:not([type=hidden]), [tabindex='0']")]
  .filter(element => element.checkVisibility()).length
"""
OPEN_ALL = "for (const one of document.querySelectorAll('details')) one.open = true"
# A phone's window grows with what is too wide for it, so its own width is of no use here.
TOO_WIDE = """
const [width] = arguments;
return [...document.querySelectorAll("body *")]
  .filter(one => one.getBoundingClientRect().right > width && !one.parentElement.closest(".scroll"))
  .map(one => one.outerHTML.slice(0, 200));
"""


def has_names(browser):
    """A screen reader can say what each control is."""
    controls = list(browser.controls())
    assert controls
    nameless = [role for role, name in controls if not name]
    assert not nameless, f"no accessible name: {nameless}"


def is_accessible(browser):
    """Axe's rules hold, also for what is folded away: contrast, labels, headings, landmarks, tables."""
    axe = Axe(browser.driver)
    axe.inject()
    browser.run(OPEN_ALL)
    found = axe.run(options={"resultTypes": ["violations"]})["violations"]
    browser.look(scheme="dark")
    found += axe.run(options={"runOnly": ["color-contrast"]})["violations"]
    browser.look()
    assert not found, axe.report(found)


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


def fits_a_phone(browser):
    """Only tables are wider than the window, and they scroll by themselves."""
    browser.look(PHONE)
    browser.run(OPEN_ALL)
    wide = browser.run(TOO_WIDE, PHONE[0])
    assert not wide, "\n".join(wide)
    browser.look()


def all_hold(browser):
    """All of this for the page that is open."""
    has_names(browser)
    goes_by_keyboard(browser)
    fits_a_phone(browser)
    is_accessible(browser)
