"""Tests of the web admin in a real Chromium, against real nodes.

    cargo build
    python3 -m venv target/ci/browser
    target/ci/browser/bin/pip install -r tests/browser/requirements.txt
    target/ci/browser/bin/pytest tests/browser

They need `chromium-headless-shell` or the slower `chromium`, and `chromedriver`, `ip` and `nft`. They run in a network
namespace of their own. GRAPEVINE names another program than target/debug/grapevine.
"""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest
import shop
from chromium import Browser
from cluster import Cluster
from harness import machines


def pytest_configure(config):
    # The workers inherit the network.
    if not hasattr(config, "workerinput"):
        machines.enter_own_network()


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


@pytest.fixture(scope="session")
def shops():
    """Three clusters with a login and the queues of shop.py. In the last one, gossip is cut."""
    with ExitStack() as stack:
        clusters = [stack.enter_context(closing(Cluster(has_login=True, has_machines=has_machines)))
                    for has_machines in (False, False, True)]
        with ThreadPoolExecutor() as threads:
            list(threads.map(shop.fill, clusters))
        clusters[-1].cut(only_gossip=True)
        yield clusters
