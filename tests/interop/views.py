"""What every node of a grapevine cluster says about the whole cluster."""

import time
from http.client import HTTPException

from cluster import channel_set, lookup, node_list, producer_set, topic_set


def addresses(cluster, http_too=True):
    """[(node, address)]: each live node's lookup HTTP address and its ordinary HTTP address."""
    out = []
    for n in cluster.alive_nodes():
        out.append((n, n.lookup_http))
        if http_too:
            out.append((n, n.web))
    return out


def key(node):
    return node.tcp_address


def nodes_view(address):
    """{(address, tcp port): (http port, topics)}; a node listed twice is an error."""
    listed = node_list(address)
    keys = [(p["broadcast_address"], p["tcp_port"]) for p in listed]
    assert len(keys) == len(set(keys)), f"duplicates in {address}/nodes: {sorted(keys)}"
    for p in listed:
        assert len(p["topics"]) == len(p["tombstones"]), p
        assert len(p["topics"]) == len(set(p["topics"])), p
    return {k: (p["http_port"], frozenset(p["topics"])) for k, p in zip(keys, listed, strict=True)}


def lookup_view(address, topic):
    """The producers of a topic; a producer listed twice is an error."""
    r = lookup(address, topic)
    if r.status == 404:
        return set()
    assert r.status == 200, r
    keys = [(p["broadcast_address"], p["tcp_port"]) for p in r.json()["producers"]]
    assert len(keys) == len(set(keys)), f"duplicates in {address}/lookup of {topic}: {sorted(keys)}"
    return set(keys)


def within(seconds, cond, what, interval=0.05):
    """cond() -> list of complaints; returns the seconds it took until there were none."""
    start = time.monotonic()
    while True:
        try:
            wrong = cond()
        except (OSError, ValueError, LookupError, TypeError, AssertionError, HTTPException) as e:
            wrong = [repr(e)]
        took = time.monotonic() - start
        if not wrong:
            return took
        assert took <= seconds, f"not within {seconds} s: {what}: {wrong[:4]}"
        time.sleep(interval)


def disagreements(cluster, nodes, topics, http_too=True):
    """Complaints about any live node's answer: nodes = those that must be listed,
    topics = {topic: (indexes of the nodes that have it, channels)}."""
    wrong = []
    want_nodes = {key(cluster.node(i)): cluster.node(i).http_port for i in nodes}
    for n, a in addresses(cluster, http_too):
        got = nodes_view(a)
        if {k: v[0] for k, v in got.items()} != want_nodes:
            wrong.append(f"{a}/nodes (node {n.index}): {sorted(got)} instead of {sorted(want_nodes)}")
        known = topic_set(a)
        for t, (where, channels) in topics.items():
            if t not in known:
                wrong.append(f"{a}/topics (node {n.index}) lacks {t}")
            want = {key(cluster.node(i)) for i in where}
            if lookup_view(a, t) != want:
                wrong.append(f"{a}/lookup of {t} (node {n.index}): {lookup_view(a, t)} instead of {want}")
            if channel_set(a, t) != set(channels):
                wrong.append(f"{a}/channels of {t} (node {n.index}): {channel_set(a, t)} instead of {channels}")
            for i in where:
                if t not in got.get(key(cluster.node(i)), (0, ()))[1]:
                    wrong.append(f"{a}/nodes (node {n.index}): node {i} lacks topic {t}")
    return wrong


def lookup_wrong(cluster, topic, where, http_too=True):
    """Complaints of any live node whose /lookup is not exactly these nodes."""
    want = {key(cluster.node(i)) for i in where}
    return [
        f"{a} (node {n.index}): {lookup_view(a, topic)} instead of {want}"
        for n, a in addresses(cluster, http_too)
        if lookup_view(a, topic) != want
    ]


def topic_somewhere(cluster, topic):
    """Who still knows the topic's name or a producer of it."""
    return [
        f"{a} (node {n.index})"
        for n, a in addresses(cluster)
        if topic in topic_set(a) or producer_set(a, topic) or any(topic in v[1] for v in nodes_view(a).values())
    ]
