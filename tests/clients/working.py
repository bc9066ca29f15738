"""The cases of a worker."""

import os
import signal
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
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
    # The fifth round of touches comes after the timeout of 20 s.
    application.wait_until("both jobs are touched five times", lambda: passage.sent.count(b"TOUCH") >= 10)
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


def serve_probe(stage: Stage, status: int) -> int:
    """Returns the port of a probe that always answers with this status."""

    class Probe(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(status)
            self.end_headers()

        def log_message(self, *_: object) -> None:
            pass

    server = stage.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Probe))
    threading.Thread(target=server.serve_forever, daemon=True).start()
    stage.callback(server.shutdown)
    return server.server_port


def a_worker_avoids_a_gateway_that_is_not_ready(stage: Stage) -> None:
    stage.create()
    stage.publish("job")
    ready = Proxy(stage.cluster.tcp[:1])
    cut_off = Proxy(stage.cluster.tcp[1:2])
    statuses = [(ready, 200), (cut_off, 503)]
    application = stage.start([f"127.0.0.1:{proxy.port}:{serve_probe(stage, status)}" for proxy, status in statuses])
    # With a running job and a free place, it soon opens a second connection.
    application.work(concurrency=2)
    application.wait_until("it has connected twice", lambda: len(ready.passages + cut_off.passages) >= 2)
    expect(len(cut_off.passages), 0, "the connections to the gateway that is not ready")


# The slow ones come first.
CASES = [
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
]
