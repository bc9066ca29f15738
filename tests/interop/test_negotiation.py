"""Compression, TLS and AUTH with every client that has them."""

import scenarios as S
from clients import with_clients


@with_clients("snappy")
def test_snappy(client, cluster3):
    S.negotiate(client, cluster3, ["snappy"])


@with_clients("deflate", but=("nsqjs",))
def test_deflate(client, cluster3):
    S.negotiate(client, cluster3, ["deflate"])


@with_clients("tls")
def test_tls(client, tls, certs):
    S.negotiate(client, tls, ["tls"], certs)


@with_clients("tls+snappy")
def test_tls_snappy(client, tls, certs):
    S.negotiate(client, tls, ["tls", "snappy"], certs)


@with_clients("tls+deflate", but=("nsqjs",))
def test_tls_deflate(client, tls, certs):
    S.negotiate(client, tls, ["tls", "deflate"], certs)


@with_clients("auth")
def test_auth(client, authed, auth_server):
    S.auth(client, authed, auth_server)


@with_clients("auth", but=("pynsq",))
def test_auth_refused(client, authed):
    S.auth_refused(client, authed)
