"""The cases of a worker."""

import os
import signal
import time
from typing import Any

from application import Application, expect
from harness.wire import get_json
from proxy import Proxy, accepts
from stage import PlainCluster, Stage, split


def numbered(count: int) -> list[str]:
    return [f"job-{number}" for number in range(count)]


def start_with_a_surplus_job(stage: Stage) -> tuple[Application, Proxy]:
    """One job runs, and another has arrived and waits for its place."""
    stage.create()
    application, tcp, _ = stage.start_behind_proxy()
    tcp.extra_credit = 1
    stage.publish(*numbered(2))
    application.work(concurrency=1)
    application.wait_for_starts(1)
    stage.wait_for_counts(in_flight_count=2)
    return application, tcp


def a_job_is_touched_from_its_arrival(stage: Stage) -> None:
    application, tcp = start_with_a_surplus_job(stage)
    passage = tcp.passages[-1]
    touch = f"TOUCH {application.events('started')[0]['id']}".encode()
    # The fifth round of touches comes after the cluster's timeout of 20 s.
    application.wait_until("the running job is touched five times", lambda: passage.sent.count(touch) >= 5)
    expect(stage.count("timeout_count"), 0, "the timeouts")
    (first,) = application.names("started")
    application.end(first)
    application.end(application.wait_for_starts(2)[1])
    stage.wait_for_counts(depth=0, in_flight_count=0)
    expect([event["attempt"] for event in application.events("started")], [1, 1], "the attempts")


def all_places_are_used_and_no_more(stage: Stage) -> None:
    stage.create()
    stage.publish(*numbered(30))
    # Neither number can be divided among three gateways.
    for concurrency, in_flight in (1, 1), (5, 6):
        application = stage.start()
        application.work(concurrency)
        for ended in range(5):
            started = application.wait_for_starts(concurrency + ended)
            stage.wait_for_counts(in_flight_count=in_flight)
            expect(application.names("started"), started[: concurrency + ended], "the started jobs")
            application.end(started[ended])
        application.wait_for_starts(concurrency + 5)


def a_lost_connection_aborts_its_jobs(stage: Stage) -> None:
    application, tcp = start_with_a_surplus_job(stage)
    (first,) = application.names("started")
    tcp.extra_credit = 0
    tcp.passages[-1].cut()
    application.wait_until("the job is aborted", lambda: application.names("aborted") == [first])
    application.wait_until("it has subscribed again", lambda: b"SUB " in b"".join(it.sent for it in tcp.passages[1:]))
    # The handler has not returned, so it keeps the only place.
    stage.wait_for_counts(depth=2, in_flight_count=0)
    expect(application.names("started"), [first], "the started jobs")
    application.end(first)
    for count in 2, 3:
        application.end(application.wait_for_starts(count)[-1])
    stage.wait_for_counts(depth=0, in_flight_count=0)
    # The job that had waited was not started from its first delivery.
    expect([event["attempt"] for event in application.events("started")], [1, 2, 2], "the attempts")


def a_gateway_freezes_under_a_worker(stage: Stage) -> None:
    stage.create()
    application, tcp, _ = stage.start_behind_proxy()
    stage.publish("job")
    application.work(concurrency=1)
    application.wait_for_starts(1)
    tcp.passages[-1].is_frozen = True
    application.wait_until("the job is aborted", lambda: application.names("aborted"))
    application.end("job")
    expect(application.wait_for_starts(2), ["job", "job"], "the started jobs")


def the_cluster_takes_a_job_back(stage: Stage) -> None:
    stage.create()
    application, tcp, _ = stage.start_behind_proxy()
    stage.publish("job")
    application.work(concurrency=1)
    application.wait_for_starts(1)
    stage.tell(f"/cluster/empty?topic={stage.topic}&channel=work")
    application.wait_until("its next touch fails, and aborts the job", lambda: application.names("aborted"))
    application.end("job")
    stage.publish("next")
    expect(application.wait_for_starts(2), ["job", "next"], "the started jobs")
    expect(len(tcp.passages), 1, "the connections")


def dead_letters(stage: Stage) -> list[Any]:
    letters = []
    for node in stage.cluster.nodes:
        try:
            letters += get_json(split(node["http_address"]), f"/dead?topic={stage.topic}&channel=work")["letters"]
        except OSError:
            # It has none, or has stopped.
            continue
    return letters


def a_handler_fails_rejects_or_asks_for_a_delay(stage: Stage) -> None:
    stage.create("ids-")
    application = stage.start()
    application.work(concurrency=1)
    application.publish("job", id="job")
    application.wait_for_starts(1)
    application.end("job", "failed")
    application.wait_for_starts(2)
    application.end("job", "later")
    stage.wait_for_counts(deferred_count=1)
    found = application.call("find", id="job")
    expect([found["state"], found["attempts"]], ["deferred", 2], "the job that asked for a delay")
    # The delay is ten minutes, so this shows its unit.
    expect(round((found["due"] - time.time()) / 600), 1, "the delay, in ten minutes")

    application.publish("hopeless")
    application.wait_for_starts(3)
    application.end("hopeless", "hopeless")
    application.wait_until("there is a dead letter", lambda: dead_letters(stage))
    starts = application.events("started")
    expect([event["attempt"] for event in starts], [1, 2, 1], "the attempts")
    letters = [(letter["was"], letter["detail"]) for letter in dead_letters(stage)]
    expect(letters, [(starts[2]["id"], "no such user")], "the dead letters")


def a_clean_stop_prints_no_error(stage: Stage) -> None:
    application, _ = start_with_a_surplus_job(stage)
    (first,) = application.events("started")
    application.begin_stop()
    # The job that has not begun is handed back while the other still runs.
    stage.wait_for_counts(depth=1, in_flight_count=1)
    application.end(first["name"])
    expect(application.result(application.worker), "ok", "the worker")
    application.exit()
    stage.wait_for_counts(depth=1, in_flight_count=0)
    expect(application.names("started"), [first["name"]], "the started jobs")
    expect(application.log(), ["stopping", f"{first['id']} is done"], "the log")


def the_time_to_shut_down_ends(stage: Stage) -> None:
    stage.create()
    application = stage.start()
    stage.publish("obedient", "deaf")
    application.work(concurrency=2, shutdown_time=0.5)
    application.wait_for_starts(2)
    application.begin_stop()
    application.wait_until("both jobs are aborted", lambda: len(application.names("aborted")) == 2)
    # An aborted job is not finished, even if its handler reports no error.
    application.end("obedient")
    expect(application.result(application.worker), "ok", "the worker")
    stage.wait_for_counts(depth=2, in_flight_count=0)


def a_gateway_stops_behind_one_address(stage: Stage) -> None:
    log = stage.shared.folder / f"{stage.name}-cluster.log"
    stage.cluster = PlainCluster(stage.shared.program, log, "-free-ports", "-nodes=2", "--", "-stop-wait=4m")
    stage.callback(stage.cluster.stop)
    stage.create()
    application, tcp, _ = stage.start_behind_proxy()
    stage.publish("long", "hopeless")
    application.work(concurrency=2)
    application.wait_for_starts(2)

    stopping = stage.cluster.nodes[0]
    os.kill(stopping["pid"], signal.SIGTERM)
    application.wait_until("the gateway's ports are closed", lambda: not accepts(stage.cluster.tcp[0]))
    application.end("hopeless", "hopeless")
    application.wait_until("there is a dead letter", lambda: dead_letters(stage))
    application.wait_until("it has a second connection", lambda: any(b"RDY" in it.sent for it in tcp.passages[1:]))
    stage.publish("short")
    application.wait_for_starts(3)
    application.end("short")
    application.end("long")
    application.wait_until("the first connection is closed", lambda: not tcp.passages[0].is_open)
    stage.wait_for_counts(depth=0, in_flight_count=0)
    expect(sorted(application.names("started")), ["hopeless", "long", "short"], "the started jobs")
    expect(application.names("aborted"), [], "the aborted jobs")


def a_worker_moves_on_to_the_next_gateway(stage: Stage) -> None:
    stage.create()
    proxies = [Proxy([address]) for address in stage.cluster.tcp[:2]]
    application = stage.start([f"127.0.0.1:{proxy.port}:{stage.cluster.http[0][1]}" for proxy in proxies])
    application.work(concurrency=1)
    application.wait_until("it has used both gateways", lambda: all(proxy.passages for proxy in proxies))
    passages = [proxy.passages[0] for proxy in proxies]
    application.wait_until("it has left the first", lambda: not all(passage.is_open for passage in passages))
    stage.publish("job")
    application.wait_for_starts(1)
    expect(application.log(), [], "the log")


def a_worker_avoids_a_gateway_that_is_not_ready(stage: Stage) -> None:
    stage.create()
    stage.publish("job")
    ready = Proxy(stage.cluster.tcp[:1])
    cut_off = Proxy(stage.cluster.tcp[1:2])
    probes = [(ready, stage.serve(lambda: (200, {}, b""))), (cut_off, stage.serve(lambda: (503, {}, b"")))]
    application = stage.start([f"127.0.0.1:{proxy.port}:{probe}" for proxy, probe in probes])
    # With a running job and a free place, it soon opens a second connection.
    application.work(concurrency=2)
    application.wait_until("it has connected twice", lambda: len(ready.passages + cut_off.passages) >= 2)
    expect(len(cut_off.passages), 0, "the connections to the gateway that is not ready")


def a_mistake_costs_only_its_job(stage: Stage) -> None:
    stage.create()
    stage.publish("good", "odd")
    application = stage.start()
    application.work(concurrency=2)
    application.wait_for_starts(2)
    began = time.monotonic()
    application.end("odd", "mistake")
    application.wait_for_starts(3)
    expect(time.monotonic() - began > 0.9, True, "whether the retry has waited")
    application.end("odd")
    application.end("good")
    stage.wait_for_counts(depth=0, in_flight_count=0, deferred_count=0)
    expect(sorted(application.names("started")), ["good", "odd", "odd"], "the started jobs")
    kind = {"go": "runtime.boundsError", "python": "IndexError", "node": "TypeError"}[stage.language]
    log = "".join(application.log())
    expect([kind in log, "/drivers/" in log], [True, True], f"the type and the stack in {log}")


def handlers_that_block_finish_their_jobs(stage: Stage) -> None:
    stage.create()
    # Together they take longer than the cluster's timeout of 20 s, and each takes more than 10 s.
    stage.publish(*numbered(2))
    application = stage.start()
    application.begin("work_blocking", concurrency=2, delay=12)
    application.wait_for_starts(2)
    stage.wait_for_counts(depth=0, in_flight_count=0)
    expect(sorted(application.names("started")), numbered(2), "the started jobs")


def two_workers_stop_at_a_repeated_signal(stage: Stage) -> None:
    application = stage.start()
    workers = []
    for job in "first", "second":
        stage.create(job[0])
        stage.publish(job)
        workers.append(application.begin("work", topic=stage.topic, concurrency=1, shutdown_time=600))
    application.wait_for_starts(2)
    application.process.terminate()
    application.wait_until("both are stopping", lambda: application.log().count("stopping") == 2)
    application.process.terminate()
    for job, worker in zip(["first", "second"], workers, strict=True):
        application.end(job)
        expect(application.result(worker), "ok", "the worker")
    application.exit()
    expect(sum(line.endswith("is done") for line in application.log()), 2, "the finished jobs")
    stage.wait_for_counts(depth=0, in_flight_count=0)


# The slow ones come first.
CASES = [
    handlers_that_block_finish_their_jobs,
    a_worker_moves_on_to_the_next_gateway,
    a_job_is_touched_from_its_arrival,
    a_gateway_freezes_under_a_worker,
    a_gateway_stops_behind_one_address,
    a_worker_avoids_a_gateway_that_is_not_ready,
    the_cluster_takes_a_job_back,
    all_places_are_used_and_no_more,
    a_lost_connection_aborts_its_jobs,
    a_handler_fails_rejects_or_asks_for_a_delay,
    a_clean_stop_prints_no_error,
    the_time_to_shut_down_ends,
    a_mistake_costs_only_its_job,
    two_workers_stop_at_a_repeated_signal,
]
