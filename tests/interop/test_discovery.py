"""Consumers that know only the lookup addresses; nodes that come and go."""

import pytest
import scenarios as S
from clients import with_clients
from harness import Conn


@with_clients("lookup")
def test_discover(client, cluster3):
    S.discover(client, cluster3)


@with_clients("lookup", but=("pynsq", "nsqjs"))
def test_discover_only_producers(client, cluster3):
    S.discover_only_producers(client, cluster3)


@with_clients("poll")
def test_topic_appears_later(client, cluster3):
    S.topic_appears_later(client, cluster3)


@with_clients("poll")
def test_node_joins(client, new_cluster):
    S.node_joins(client, new_cluster)


@with_clients("poll", but=("nsqjs",))
def test_node_dies(client, new_cluster):
    S.node_dies(client, new_cluster)


@with_clients("rejoin")
def test_node_dies_and_comes_back(client, new_cluster):
    S.node_dies(client, new_cluster, rejoin=True)


@with_clients("poll", but=("pynsq",))
def test_two_lookups(client, new_cluster):
    S.two_lookups(client, new_cluster)


@with_clients("poll")
def test_one_lookup_down(client, cluster3):
    S.one_lookup_down(client, cluster3)


def _tcp_pub(node, topic, body):
    with Conn(node) as c:
        c.pub(topic, body)


def _http_pub(node, topic, body):
    node.pub(topic, body)


@pytest.mark.parametrize("how", [_tcp_pub, _http_pub])
def test_first_pub_creates_known_channels(how, cluster3):
    S.first_pub_creates_known_channels(cluster3, how)
