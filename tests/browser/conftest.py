"""Tests of the web admin in a real Chromium, against real nodes.

    cargo build
    python3 -m venv target/ci/browser
    target/ci/browser/bin/pip install -r tests/browser/requirements.txt
    target/ci/browser/bin/pytest tests/browser

They need `chromium` and `chromedriver`. GRAPEVINE names another program than target/debug/grapevine.
"""

import pytest
from chromium import Browser
from cluster import Cluster


@pytest.fixture(scope="session")
def chromium():
    browser = Browser()
    yield browser
    browser.close()


@pytest.fixture
def browser(chromium):
    """The browser. Whatever a test does, the console stays empty, and only nodes are asked for anything."""
    chromium.look()
    yield chromium
    complaints = chromium.complaints()
    # An open page goes on asking, also a node that has ended.
    chromium.leave()
    assert not complaints, "\n".join(complaints)


@pytest.fixture(scope="module")
def cluster():
    cluster = Cluster()
    yield cluster
    cluster.close()
