"""The cases of a publisher."""

import socket
import subprocess
import time
from pathlib import Path

from application import expect
from harness.failures import Failure
from proxy import Proxy
from stage import Stage

# A gateway that is off. Nothing listens there in the test's own network.
OFF = "127.0.0.1:1"

SIX = "fd00::5"
NAMES = [("several", "127.0.0.21"), ("several", "127.0.0.22"), ("six", SIX)]


def add_names(hosts: Path) -> None:
    subprocess.run(["ip", "address", "add", SIX, "dev", "lo", "nodad"], check=True)
    with hosts.open("a") as file:
        file.writelines(f"{host} {name}\n" for name, host in NAMES)


def each_attempt_has_a_time_limit(stage: Stage) -> None:
    stage.create("ids-")
    # Like that of a frozen process, its kernel accepts connections.
    frozen = stage.enter_context(socket.create_server(("127.0.0.1", 0)))
    application = stage.start([f"127.0.0.1:{frozen.getsockname()[1]}", OFF, *stage.cluster.gateways])
    calls = [application.begin("publish", body=f"job-{number}") for number in range(30)]
    expect([application.result(call) for call in calls], ["ok"] * 30, "the publishes")
    stage.wait_for_counts(depth=30)


def a_gateway_freezes_under_a_publisher(stage: Stage) -> None:
    stage.create("ids-")
    application, tcp, _ = stage.start_behind_proxy()
    application.publish("before")
    tcp.passages[-1].is_frozen = True
    application.publish("after")
    stage.wait_for_counts(depth=2)


def a_publisher_gives_up(stage: Stage) -> None:
    application = stage.start([OFF], retry_time=0.1)
    expect(application.call("publish", body="job"), "unavailable", "the publish")
    expect(application.call("find", id="job"), "unavailable", "the search")
    expect(application.call("cancel", id="job"), "unavailable", "a cancellation that no gateway has got")
    application.exit()


def one_bad_job_fails_alone(stage: Stage) -> None:
    stage.create("ids-")
    application = stage.start()
    application.publish("first")
    bad_jobs: list[dict[str, object]] = [
        {"body": "x" * 1_100_000},
        # The gateway refuses this one long before it is written.
        {"body": "x" * 20_000_000},
        {"body": "late", "delay": 100 * 3600},
    ]
    good = []
    bad = []
    for number in range(30):
        good.append(application.begin("publish", body=f"job-{number}"))
        if number % 10 == 5:
            bad.append(application.begin("publish", **bad_jobs.pop()))
    expect([application.result(call) for call in bad], ["refused"] * 3, "the bad jobs")
    expect([application.result(call) for call in good], ["ok"] * 30, "the good jobs")
    stage.wait_for_counts(depth=31)


def a_malformed_job_fails_at_once(stage: Stage) -> None:
    application = stage.start([OFF])
    expect(application.call("publish", body=""), "refused", "an empty body")
    expect(application.call("publish", body="job", topic="two words"), "refused", "a topic with a space")
    expect(application.call("publish", body="job", topic="line\n"), "refused", "a topic with a newline")
    expect(application.call("publish", body="job", key="two words"), "refused", "a key with a space")
    expect(application.call("publish", body="job", id="two\nlines"), "refused", "an id with a newline")
    expect(application.call("publish", body="job", id="x" * 70_000), "refused", "an id that no command can carry")
    expect(application.log(), [], "the log")
    application.exit()


def a_delay_and_an_id(stage: Stage) -> None:
    stage.create("ids-")
    application = stage.start()
    before = time.time()
    application.publish("later", delay=600, key="ann", id="é&1")
    after = time.time()
    application.publish("now", id="2")
    application.publish("a repeat", id="2")
    stage.wait_for_counts(depth=1, deferred_count=1)
    found = application.call("find", id="é&1")
    if found["state"] != "deferred" or not before - 1 < found["due"] - 600 < after + 1:
        raise Failure(f"a job that was deferred for 600 s at {before} is {found}")
    application.exit()


def a_key_orders_jobs(stage: Stage) -> None:
    stage.create("keys-")
    application = stage.start()
    application.publish("ann-1", key="ann")
    application.publish("ann-2", key="ann")
    application.publish("bob-1", key="bob", delay=0.2)
    application.work(concurrency=3)
    expect(sorted(application.wait_for_starts(2)), ["ann-1", "bob-1"], "the first jobs")
    application.end("ann-1")
    expect(application.wait_for_starts(3)[2], "ann-2", "the next job")


def finding_and_cancelling(stage: Stage) -> None:
    stage.create("ids-")
    application = stage.start([OFF, *stage.cluster.gateways])
    application.publish("running", id="running")
    application.work(concurrency=1)
    application.wait_for_starts(1)
    application.publish("waiting", id="waiting")
    stage.wait_for_counts(depth=1)

    # The first gateway is off, which leaves no doubt.
    expect(application.call("cancel", id="none"), "not_found", "cancelling an unknown job")
    expect(application.call("find", id="waiting"), {"state": "waiting", "attempts": 0, "due": 0}, "a waiting job")
    found = application.call("find", id="running")
    expect([found["state"], found["attempts"]], ["running", 1], "a running job")
    expect(application.call("cancel", id="running"), "running", "cancelling a running job")
    expect(application.call("cancel", id="waiting"), "cancelled", "cancelling a waiting job")
    expect(application.call("find", id="waiting")["state"], "not_found", "a cancelled job")
    expect(application.call("cancel", id="job", topic="without-once"), "refused", "a topic without ids")

    stage.tell(f"/cluster/pause?topic={stage.topic}")
    application.publish("held", id="held")
    expect(application.call("find", id="held")["state"], "paused", "a job of a paused topic")
    expect(application.call("cancel", id="held"), "paused", "cancelling a job of a paused topic")


def a_cancellation_loses_its_answer(stage: Stage) -> None:
    stage.create("ids-")
    application, _, http = stage.start_behind_proxy()
    application.publish("job", id="job")
    stage.wait_for_counts(depth=1)
    http.answers_to_lose = 1
    expect(application.call("find", id="job")["state"], "waiting", "a repeated search")
    http.answers_to_lose = 1
    expect(application.call("cancel", id="job"), "unknown", "a repeated cancellation")
    stage.wait_for_counts(depth=0)

    impatient, _, http = stage.start_behind_proxy(retry_time=0.1)
    http.answers_to_lose = 100
    expect(impatient.call("cancel", id="job"), "unknown", "a cancellation without any answer")


def a_burst_over_a_slow_link_is_stored_once(stage: Stage) -> None:
    stage.create()
    application, tcp, _ = stage.start_behind_proxy()
    # That takes longer than an attempt may be without an answer.
    tcp.bytes_per_second = 1_000_000
    application.publish("x" * 4000, count=2000)
    stage.wait_for_counts(depth=2000)
    expect(application.log(), [], "the log")


def a_full_queue_disturbs_no_other_topic(stage: Stage) -> None:
    stage.create("full-")
    full = stage.topic
    stage.create("other-")
    application = stage.start()
    # A limit is shared among the nodes.
    application.wait_until("it is full", lambda: application.call("publish", topic=full, body="job") == "queue_full")
    calls = [application.begin("publish", topic=topic, body="job") for topic in [full, stage.topic] * 50]
    expect([application.result(call) for call in calls], ["queue_full", "ok"] * 50, "the publishes")
    stage.wait_for_counts(depth=50)
    expect(application.log(), [], "the log")


def a_body_arrives_as_it_was_given(stage: Stage) -> None:
    stage.create()
    application = stage.start()
    body = "\0\r\n é \U0001f347 " * 5000
    application.publish(body)
    application.work(concurrency=1)
    expect(application.wait_for_starts(1) == [body], True, "whether the job is the same")


def each_address_of_a_name_is_tried(stage: Stage) -> None:
    stage.create("ids-")
    for name, host in NAMES:
        tcp, http = Proxy(stage.cluster.tcp, host), Proxy(stage.cluster.http, host)
        application = stage.start([f"{name}:{tcp.port}:{http.port}"])
        application.publish("job")
        expect(application.call("cancel", id="none"), "not_found", f"the cancellation at {host}")
        expect(application.log(), [], f"the log with {host}")


CASES = [
    a_burst_over_a_slow_link_is_stored_once,
    a_full_queue_disturbs_no_other_topic,
    a_body_arrives_as_it_was_given,
    each_address_of_a_name_is_tried,
    each_attempt_has_a_time_limit,
    a_gateway_freezes_under_a_publisher,
    a_publisher_gives_up,
    one_bad_job_fails_alone,
    a_malformed_job_fails_at_once,
    a_delay_and_an_id,
    a_key_orders_jobs,
    finding_and_cancelling,
    a_cancellation_loses_its_answer,
]
