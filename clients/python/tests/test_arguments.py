"""What needs no cluster. The behaviour is tested in tests/clients of the repository."""

import os
import tempfile
import unittest
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from grapevine import Cluster, Job, Refused, Worker
from grapevine.cluster import Gateway
from grapevine.wire import Publish
from grapevine.worker import _with_job

if TYPE_CHECKING:
    from email.headerregistry import Address


class Arguments(unittest.TestCase):
    def test_addresses(self) -> None:
        self.assertEqual(Gateway.parse("n1"), Gateway("n1", 4155, 4156))
        self.assertEqual(Gateway.parse(" n1:5000"), Gateway("n1", 5000, 5001))
        self.assertEqual(Gateway.parse("[::1]:5000:80"), Gateway("::1", 5000, 80))
        for address in "", "::1", "n1:", "n1:0", "n1:65535", "http://n1":
            self.assertRaises(ValueError, Gateway.parse, address)

    def test_arguments_override_the_environment(self) -> None:
        with tempfile.NamedTemporaryFile("w") as file:
            print("from the file", file=file, flush=True)
            with patch.dict(os.environ, GATEWAYS="n1,n2", SECRET_FILE=file.name, CA_FILE=""):
                self.assertEqual((len(Cluster().gateways), Cluster().secret), (2, "from the file"))
                cluster = Cluster(["n3"], secret="given")
        self.assertEqual((cluster.gateways, cluster.secret), ([Gateway.parse("n3")], "given"))

    def test_a_handler_gets_the_job_only_if_it_needs_two_arguments(self) -> None:
        got: list[object] = []

        def with_an_option(body: bytes, sender: Address | str = "shop") -> None:
            got.append(sender)

        def with_the_job(body: bytes, job: Job) -> None:
            got.append(job.attempt)

        job = Job(b"body", "id", attempt=3, timestamp=0)
        _with_job(with_an_option)(job.body, job)
        _with_job(with_the_job)(job.body, job)
        self.assertEqual(got, ["shop", 3])
        self.assertRaises(ValueError, Worker, "topic", "channel", with_the_job, concurrency=0)
        self.assertRaises(ValueError, Worker, "topic", "two words", with_the_job)
        self.assertRaises(TypeError, Worker, "topic", "channel", lambda body: (yield))

    def test_a_body_is_sent_as_it_was_given_or_refused(self) -> None:
        changing = bytearray("é".encode())
        given: list[Any] = ["é", "é".encode(), changing, memoryview(changing)]
        commands = [Publish.of("t", body, 0, "", "") for body in given]
        changing[0] = 0
        self.assertEqual({command.encode() for command in commands}, {b"PUB t\n\0\0\0\2\xc3\xa9"})
        wrong: list[Any] = [5, [1, 2], {"to": "ann"}, None, "\ud800"]
        for body in wrong:
            self.assertRaises(Refused, Publish.of, "t", body, 0, "", "")
