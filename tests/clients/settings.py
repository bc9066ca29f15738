"""The cases of addresses, TLS and secrets. tests/examples has those of the environment's variables."""

from application import LANGUAGES, expect
from harness.node import Node
from installation import HOSTS
from stage import Stage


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
    # The certificate has only the names of the secured nodes, so this one takes other ports of n1.
    first_port = 5000 + 10 * LANGUAGES.index(stage.language)
    ports = {kind: first_port + at for at, kind in enumerate(["tcp", "http", "https", "gateway-tcp", "gateway-http"])}
    flags = [
        f"-tls-cert={folder}/node.pem",
        f"-tls-key={folder}/node.key",
        f"-tls-root-ca-file={folder}/ca.pem",
        "-tls-client-auth-policy=require-verify",
        f"-auth-file={folder}/auth.toml",
        "-http-auth",
        "-gossip-address=127.0.0.1:0",
        "-lookup-http-address=127.0.0.1:0",
        "-lookup-tcp-address=",
    ]
    node = Node(stage.name, folder, [stage.shared.program, "nsqd"], HOSTS["n1"], ports, flags)
    stage.callback(node.discard)
    node.launch()
    application = stage.start(
        [f"n1:{ports['gateway-tcp']}"],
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


CASES = [the_defaults_suit_a_test_cluster, a_wrong_secret_fails_at_once, mutual_tls_and_a_secret]
