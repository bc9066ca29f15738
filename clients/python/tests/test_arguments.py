"""What needs no cluster. The behaviour is tested in tests/clients of the repository."""

import os
import tempfile
import unittest
from unittest.mock import patch

import grapevine
from grapevine import Cluster, Job, Worker
from grapevine.cluster import Gateway
from grapevine.worker import _with_job


class Arguments(unittest.IsolatedAsyncioTestCase):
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
                self.assertEqual(grapevine.GATEWAYS, ["n1", "n2"])
                self.assertEqual(grapevine.CONNECTION["auth_secret"], "from the file")
                cluster = Cluster(["n3"], secret="given")
        self.assertEqual((cluster.gateways, cluster.secret), ([Gateway.parse("n3")], "given"))

    async def test_a_handler_gets_the_job_only_if_it_needs_two_arguments(self) -> None:
        got: list[object] = []

        async def with_an_option(body: bytes, sender: str = "shop") -> None:
            got.append(sender)

        async def with_the_job(body: bytes, job: Job) -> None:
            got.append(job.attempt)

        job = Job(b"body", "id", attempt=3, timestamp=0)
        await _with_job(with_an_option)(job.body, job)
        await _with_job(with_the_job)(job.body, job)
        self.assertEqual(got, ["shop", 3])
        self.assertRaises(ValueError, Worker, "topic", "channel", with_the_job, concurrency=0)
        self.assertRaises(ValueError, Worker, "topic", "two words", with_the_job)
