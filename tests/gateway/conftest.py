"""Fixtures and hooks."""

import os
import signal

import harness
import pytest
import support

_shared = {}


def pytest_configure(config):
    config.addinivalue_line("markers", "fair: a single stock nsqd keeps this promise too, and is tested for it")
    config.addinivalue_line("markers", "node: needs a gateway inside a node, or messages over HTTP")
    if not os.environ.get("NSQD_CMD"):
        raise pytest.UsageError("set NSQD_CMD to the command that starts a node")


def pytest_collection_modifyitems(items):
    for item in items:
        if support.SINGLE and not item.get_closest_marker("fair"):
            item.add_marker(pytest.mark.skip(reason="not for a single nsqd"))
        elif support.PROGRAM and item.get_closest_marker("node"):
            item.add_marker(pytest.mark.skip(reason="not for a gateway of its own"))


def pytest_sessionfinish():
    for cluster in _shared.values():
        cluster.close()
    harness.kill_leftovers()


@pytest.fixture(autouse=True)
def _watchdog():
    """Interrupts a test that hangs."""

    def stop(*_):
        raise AssertionError("the case took more than 60 s")

    before = signal.signal(signal.SIGALRM, stop)
    signal.alarm(60)
    yield
    signal.alarm(0)
    signal.signal(signal.SIGALRM, before)


@pytest.fixture
def cluster(_watchdog):
    """Three nodes that all cases share.  Use own topics; stop nothing."""
    if "three" not in _shared:
        _shared["three"] = support.Cluster()
    return _shared["three"]


@pytest.fixture
def make_cluster(_watchdog):
    """Factory of clusters of the case's own."""
    made = []

    def make(*args, **options):
        made.append(support.Cluster(*args, **options))
        return made[-1]

    yield make
    for one in made:
        one.close()


@pytest.fixture
def connect():
    """Factory of connections that are closed at the end."""
    conns = []

    def make(where, **options):
        conns.append(harness.Conn(where, **options))
        return conns[-1]

    yield make
    for conn in conns:
        conn.close()


@pytest.fixture
def consume():
    """Factory of subscribed connections that are closed at the end."""
    conns = []

    def make(where, topic, channel="ch", rdy=1, **fields):
        conns.append(harness.consumer(where, topic, channel, rdy, **fields))
        return conns[-1]

    yield make
    for conn in conns:
        conn.close()


@pytest.fixture
def topic():
    return harness.unique("gw")
