"""A partition loses no message that pynsq has published. Needs pytest, pynsq, and grapevine in the PATH."""
import asyncio
import json
import subprocess
from urllib.request import urlopen

import nsq
import pytest


@pytest.fixture
def cluster():
    command = ["grapevine", "cluster", "-json", "-free-ports", "-safety=machine"]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as process:
        yield json.loads(process.stdout.readline())
        process.terminate()


async def publish_and_consume(cluster):
    answers, consumed = {}, set()
    writer = nsq.Writer([node["gateway_tcp_address"] for node in cluster["nodes"]], reconnect_interval=1)
    nsq.Reader("jobs", "workers", lookupd_http_addresses=[cluster["nodes"][0]["gateway_http_address"]],
               lookupd_poll_interval=5, max_tries=0, message_handler=lambda job: consumed.add(job.body) or True)
    for fault in (b"partition n1,n2 n3", b"heal"):
        # The control port answers when all nodes have noticed the change.
        report = asyncio.create_task(asyncio.to_thread(urlopen, cluster["control"], fault))
        while not report.done():
            body = b"job %d" % len(answers)
            answers[body] = None
            writer.pub("jobs", body, lambda _, answer, body=body: answers.update({body: answer}))
            await asyncio.sleep(0.02)
        assert json.load(report.result())["agreed"]
    assert b"OK" in answers.values()
    while any(answer is None or (answer == b"OK" and body not in consumed) for body, answer in answers.items()):
        await asyncio.sleep(0.1)


def test_every_acknowledged_message_arrives(cluster):
    asyncio.run(asyncio.wait_for(publish_and_consume(cluster), timeout=120))
