"""Fixtures and hooks."""

import os
import shutil
import signal
import tempfile

import harness
import pytest
from harness import SHARED, WARM, Certs, Conn, Node, unique
from harness import consumer as open_consumer

TEST_LIMIT = 120
_state = {}


def pytest_configure(config):
    config.addinivalue_line(
        "markers",
        "either(why): more than one behaviour is right here; "
        "the test takes what the reference does and what a better server may do",
    )
    config.addinivalue_line("markers", "diskformat: reads or writes nsqd's own files; needs NSQD_DISK_FORMAT=1")
    if not os.environ.get("NSQD_CMD"):
        raise pytest.UsageError("set NSQD_CMD to the command that starts the server, e.g. NSQD_CMD=/usr/bin/nsqd")


def pytest_collection_modifyitems(config, items):
    if os.environ.get("NSQD_DISK_FORMAT") != "1":
        skip = pytest.mark.skip(reason="nsqd's file format is optional; NSQD_DISK_FORMAT=1 tests it")
        for item in items:
            if item.get_closest_marker("diskformat"):
                item.add_marker(skip)
    _state["warm"] = any("warm" in getattr(item, "fixturenames", ()) for item in items)


def pytest_sessionfinish(session):
    SHARED.close()
    WARM.close()
    if "certs" in _state:
        shutil.rmtree(_state.pop("certs").dir, ignore_errors=True)
    left = harness.kill_leftovers()
    if left:
        print(f"\nconformance: killed {left} left-over server(s)")


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item, call):
    outcome = yield
    report = outcome.get_result()
    if report.failed:
        for node in getattr(item, "nodes_used", []):
            report.sections.append((f"log of server {node.pid}", node.log_tail()))


@pytest.fixture(autouse=True)
def _watchdog():
    """No test may hang: after two minutes it is interrupted and fails."""

    def stop(*_):
        raise AssertionError(f"the test took more than {TEST_LIMIT} s")

    before = signal.signal(signal.SIGALRM, stop)
    signal.alarm(TEST_LIMIT)
    yield
    signal.alarm(0)
    signal.signal(signal.SIGALRM, before)


@pytest.fixture(scope="session", autouse=True)
def _warm_up():
    try:
        SHARED.get("default")
    except harness.StartError as err:
        pytest.exit(f"the server under test does not start: {err}", returncode=3)
    if _state.get("warm"):
        WARM.prepare()


def _used(request, node):
    request.node.nodes_used = getattr(request.node, "nodes_used", []) + [node]
    return node


@pytest.fixture
def node(request):
    """The shared server with default limits.  Use own topics only."""
    return _used(request, SHARED.get("default"))


@pytest.fixture
def small(request):
    """Shared server with small limits, to test their edges cheaply."""
    return _used(
        request,
        SHARED.get(
            "small",
            "-max-msg-size=100",
            "-max-body-size=1000",
            "-max-rdy-count=50",
            "-max-channel-consumers=2",
            "-max-req-timeout=60s",
            "-max-msg-timeout=5m",
            "-msg-timeout=30s",
            "-max-heartbeat-interval=10s",
            "-max-output-buffer-size=1024",
            "-max-output-buffer-timeout=1s",
            "-min-output-buffer-timeout=50ms",
            "-output-buffer-timeout=100ms",
            "-max-deflate-level=3",
        ),
    )


@pytest.fixture
def warm(request):
    """(node, topic, channel): 500 ms msg-timeout, 1.5 s at most, delays up to 2 s, precise at once."""
    topic, channel = WARM.take()
    return _used(request, WARM.node), topic, channel


@pytest.fixture
def make_node(request):
    """Factory of servers of the test's own; all are killed at its end."""
    nodes = []

    def make(*args, **options):
        new = Node(*args, start=False, **{k: v for k, v in options.items() if k != "start"})
        nodes.append(new)
        _used(request, new)
        new.log_path = os.path.join(new.tmp, "log.0")
        new.pid = 0
        if options.get("start", True):
            new.start()
        return new

    yield make
    for new in nodes:
        new.close()


@pytest.fixture
def connect():
    """Factory of connections that are closed at the end of the test."""
    conns = []

    def make(where, **options):
        conn = Conn(where, **options)
        conns.append(conn)
        return conn

    yield make
    for conn in conns:
        conn.close()


@pytest.fixture
def consume():
    """Factory of subscribed connections that are closed at the end of the test."""
    conns = []

    def make(where, topic, channel, rdy=1, **fields):
        conn = open_consumer(where, topic, channel, rdy, **fields)
        conns.append(conn)
        return conn

    yield make
    for conn in conns:
        conn.close()


@pytest.fixture
def topic():
    return unique("t")


@pytest.fixture(scope="session")
def certs():
    if "certs" not in _state:
        _state["certs"] = Certs(tempfile.mkdtemp(prefix="nsqc-certs-"))
    return _state["certs"]


@pytest.fixture
def tls_node(request, certs):
    """Shared server that offers TLS and does not require it."""
    return _used(request, SHARED.get("tls", *certs.server_flags()))
