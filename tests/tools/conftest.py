"""Fixtures and hooks."""

import os
import shutil
import signal
import tempfile

import harness
import pytest
from fakes import AuthServer
from harness import unique, wait_until
from toolkit import Admin, Cluster, Server, Sink, Tool, answers

TEST_LIMIT = 90
_shared = {}


def pytest_configure(config):
    config.addinivalue_line(
        "markers", "upstream_bug(why): the stock tool has a defect here; the test accepts it and the better behaviour"
    )
    config.addinivalue_line("markers", "either(why): more than one behaviour is right here")
    for name in ("TOOLS_CMD", "NSQD_CMD"):
        if not os.environ.get(name):
            raise pytest.UsageError(f"set {name}; see README.md")


def pytest_sessionfinish(session):
    for thing in _shared.values():
        thing.close()
    _shared.clear()
    harness.kill_leftovers()


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item, call):
    outcome = yield
    report = outcome.get_result()
    if report.failed:
        for tool in getattr(item, "tools_used", []):
            if os.path.isdir(tool.tmp):
                report.sections.append((f"{' '.join(tool.argv)} (exit code {tool.code})", tool.tail()))


@pytest.fixture(autouse=True)
def _watchdog():
    """No test may hang."""

    def stop(*_):
        raise AssertionError(f"the test took more than {TEST_LIMIT} s")

    before = signal.signal(signal.SIGALRM, stop)
    signal.alarm(TEST_LIMIT)
    yield
    signal.alarm(0)
    signal.signal(signal.SIGALRM, before)


@pytest.fixture
def closing():
    """closing(thing) closes it at the end of the test."""
    things = []
    yield lambda thing: things.append(thing) or thing
    for thing in reversed(things):
        thing.close()


@pytest.fixture
def tool(request, closing):
    """tool(name, *flags) starts a tool."""
    request.node.tools_used = getattr(request.node, "tools_used", [])

    def start(name, *flags, **options):
        new = closing(Tool(name, *flags, **options))
        request.node.tools_used.append(new)
        return new

    return start


@pytest.fixture
def run(tool):
    """run(name, *flags) runs a tool to its end."""

    def go(name, *flags, timeout=15, **options):
        new = tool(name, *flags, **options)
        new.wait(timeout)
        return new

    return go


@pytest.fixture
def topic():
    return unique("t")


@pytest.fixture
def cluster():
    """Two nodes shared by many tests.  Use own topics only, and stop nothing."""
    if "cluster" in _shared and not _shared["cluster"].running():
        _shared.pop("cluster").close()
    if "cluster" not in _shared:
        _shared["cluster"] = Cluster(2)
    return _shared["cluster"]


@pytest.fixture
def node(cluster):
    return cluster.nodes[0]


@pytest.fixture
def make_cluster(closing):
    return lambda *args, **options: closing(Cluster(*args, **options))


@pytest.fixture
def sink(closing):
    """sink(answer) starts an HTTP endpoint."""
    return lambda answer=200: closing(Sink(answer))


@pytest.fixture
def certs():
    if "certs" not in _shared:
        _shared["certs"] = harness.Certs(tempfile.mkdtemp(prefix="nsqt-certs-"))
        _shared["certs"].close = lambda: shutil.rmtree(_shared["certs"].dir, ignore_errors=True)
    return _shared["certs"]


@pytest.fixture
def tls_node(certs):
    """A node that takes clients only over TLS."""
    if "tls" not in _shared:
        _shared["tls"] = Server(*certs.server_flags("-tls-required=tcp-https"))
    return _shared["tls"]


@pytest.fixture
def auth_node(closing):
    """A node that asks the auth server in .auth about every client."""
    auth = closing(AuthServer())
    node = closing(Server("-auth-http-address=" + auth.address))
    node.auth = auth
    return node


@pytest.fixture
def admin(request, closing):
    """admin(*flags) starts nsqadmin and waits until it answers."""
    request.node.tools_used = getattr(request.node, "tools_used", [])

    def start(*flags):
        new = closing(Admin(*flags))
        request.node.tools_used.append(new)
        wait_until(lambda: answers(new.address) or not new.running(), 10, what="nsqadmin answers")
        assert new.running(), new.tail()
        return new

    return start
