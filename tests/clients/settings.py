"""The cases of addresses, TLS and secrets. tests/examples has those of the environment's variables."""

import json

from application import expect
from installation import HOSTS
from stage import Page, Stage, gateway_of


def the_defaults_suit_a_test_cluster(stage: Stage) -> None:
    stage.create("ids-")
    application = stage.start([])
    application.publish("job")
    expect(application.call("find", id="none")["state"], "not_found", "the search")
    worker = application.begin("work_on_bodies")
    expect(application.wait_for_starts(1), ["job"], "the started jobs")
    application.begin_stop()
    expect(application.result(worker), "ok", "the worker")
    application.exit()
    stage.wait_for_counts(depth=0, in_flight_count=0)


def a_wrong_secret_fails_at_once(stage: Stage) -> None:
    ca_file = f"{stage.shared.folder}/ca.pem"
    without_permits = (stage.shared.folder / "prometheus.secret").read_text().strip()
    for secret in "wrong", "", without_permits:
        application = stage.start(list(HOSTS), ca_file=ca_file, secret=secret)
        calls = [application.begin("publish", body="job"), application.begin("cancel", id="job")]
        application.work(concurrency=1)
        results = [application.result(call) for call in [*calls, application.worker]]
        expect(results, ["refused"] * 3, f"the results with the secret {secret!r}")
        application.exit()


def mutual_tls_and_a_secret(stage: Stage) -> None:
    folder = stage.shared.folder
    flags = [
        f"-tls-cert={folder}/node.pem",
        f"-tls-key={folder}/node.key",
        f"-tls-root-ca-file={folder}/ca.pem",
        "-tls-client-auth-policy=require-verify",
        f"-auth-file={folder}/auth.toml",
        "-http-auth",
    ]
    # The certificate has only the names of the secured nodes, so this one takes other ports of n1.
    node = stage.start_node(HOSTS["n1"], *flags)
    application = stage.start(
        [gateway_of(node, "n1")],
        ca_file=f"{folder}/ca.pem",
        cert_file=f"{folder}/node.pem",
        key_file=f"{folder}/node.key",
        secret=(folder / "application.secret").read_text().strip(),
    )
    application.publish("job")
    application.work(concurrency=1)
    application.wait_for_starts(1)
    application.end("job", "hopeless")
    application.wait_until("the job is rejected", lambda: any("is rejected" in line for line in application.log()))


def a_failing_auth_server_is_no_wrong_secret(stage: Stage) -> None:
    is_down = True

    def page() -> Page:
        permit = {"topic": ".*", "channels": [".*"], "permissions": ["publish", "subscribe"]}
        answer = json.dumps({"ttl": 600, "identity": "shop", "authorizations": [permit]})
        return (503, {}, b"") if is_down else (200, {}, answer.encode())

    node = stage.start_node("127.0.0.1", f"-auth-http-address=127.0.0.1:{stage.serve(page)}")
    application = stage.start([gateway_of(node)], secret="right")
    publish = application.begin("publish", body="job")
    application.work(concurrency=1)
    application.wait_until("it has failed often", lambda: "".join(application.log()).count("no auth server") >= 4)
    is_down = False
    expect(application.result(publish), "ok", "the publish")
    expect(application.wait_for_starts(1), ["job"], "the started jobs")


CASES = [
    the_defaults_suit_a_test_cluster,
    a_wrong_secret_fails_at_once,
    mutual_tls_and_a_secret,
    a_failing_auth_server_is_no_wrong_secret,
]
