"""Fixtures and hooks."""

import os
import sys

import cluster as C
import pytest
from clients import Driver
from cluster import Cluster
from fakes import AuthServer, grant, permit
from harness import Certs


def pytest_configure(config):
    config.addinivalue_line("markers", "grapevine_only: needs TARGET=grapevine")
    config.addinivalue_line("markers", "reference_binaries(*names): needs stock NSQ binaries in NSQ_BIN_DIR")


def pytest_report_header(config):
    return f"TARGET={C.TARGET} NSQ_BIN_DIR={C.NSQ_BIN_DIR or '-'} GRAPEVINE_CMD={' '.join(C.GRAPEVINE_CMD)}"


def pytest_runtest_setup(item):
    if item.get_closest_marker("grapevine_only") and not C.IS_GRAPEVINE:
        pytest.skip("grapevine only (TARGET=reference)")
    m = item.get_closest_marker("reference_binaries")
    if m and not C.have_reference_binaries(*m.args):
        pytest.skip(f"needs the stock NSQ binaries {', '.join(m.args)}: set NSQ_BIN_DIR")


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item, call):
    out = yield
    rep = out.get_result()
    if rep.failed:
        for c in Cluster.LIVE:
            rep.sections.append((f"cluster of {len(c.nodes)} nodes", c.logs()))
        for d in Driver.LIVE:
            rep.sections.append((f"{d.client} {d.role}", d.report()))


@pytest.fixture(autouse=True)
def no_drivers_left():
    yield
    for d in list(Driver.LIVE):
        d.destroy()


def _running(**kw):
    c = Cluster(**kw)
    try:
        yield c
    finally:
        c.close()


def _still(cluster):
    """A shared cluster must be whole before each test."""
    dead = [n for n in cluster.nodes if not n.running()]
    assert not dead, f"{dead} died in an earlier test:\n{cluster.logs()}"
    return cluster


@pytest.fixture(scope="session")
def session_cluster3():
    yield from _running(n=3)


@pytest.fixture
def cluster3(session_cluster3):
    """Three nodes, shared by many tests: use a topic name of your own."""
    return _still(session_cluster3)


@pytest.fixture(scope="session")
def session_short():
    yield from _running(n=1, nsqd_args=["-msg-timeout=2s"])


@pytest.fixture
def short(session_short):
    """One node whose default message timeout is 2 s."""
    return _still(session_short)


@pytest.fixture(scope="session")
def certs(tmp_path_factory):
    return Certs(tmp_path_factory.mktemp("certs"))


@pytest.fixture(scope="session")
def session_tls(certs):
    yield from _running(n=1, nsqd_args=certs.server_flags(f"-tls-root-ca-file={certs.ca[0]}"))


@pytest.fixture
def tls(session_tls):
    """One node with a certificate (TLS is offered, not required)."""
    return _still(session_tls)


@pytest.fixture(scope="session")
def auth_server():
    s = AuthServer()
    s.grants.update(all=grant(permit()), read=grant(permit(permissions=["subscribe"])), wrong=grant())
    yield s
    s.close()


@pytest.fixture(scope="session")
def session_authed(auth_server):
    yield from _running(n=1, nsqd_args=[f"-auth-http-address={auth_server.address}"])


@pytest.fixture
def authed(session_authed):
    """One node that asks the auth_server; secrets: all, read."""
    return _still(session_authed)


@pytest.fixture
def new_cluster():
    """new_cluster(n, ...) -> a cluster of this test's own."""
    made = []

    def make(n, **kw):
        made.append(Cluster(n, **kw))
        return made[-1]

    yield make
    for c in made:
        c.close()


assert sys.version_info[:2] >= (3, 15), "Python 3.15 is needed"
assert os.name == "posix"
