"""A Helm release with TLS and roles, which then changes to mutual TLS under load."""

import base64
import json
import re
import socket
import ssl
import subprocess
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from pathlib import Path
from typing import Any

import clients
import pods
from clients import DIRECT, GATEWAY
from deliveries import expect_all_delivered, expect_no_delay, expect_progress, report
from harness import wire
from harness.failures import Failure
from harness.ledger import Ledger
from harness.wire import Access, Connection, get_json, request
from steps import LOGS, expect, play, shell, wait_for

CHART = "deploy/helm/grapevine"
PODS = [f"nsq-nsqd-{number}" for number in range(3)]
NAMES = [f"{pod}.nsq-nsqd-headless.default.svc" for pod in PODS]
FILES = Path("/run/secured")

CLIENTS = """
[everyone]
http = ["lookup"]

[[client]]
secret = "of the operator"
http = ["admin"]

[[client]]
secret = "of Prometheus"
http = ["read"]

[[client]]
secret = "of the shop"
[[client.permit]]
topic = "^orders$"
channels = [".*"]
permissions = ["subscribe", "publish"]
"""

# Lets the API server store the chart's ServiceMonitor. No operator acts on it.
SERVICE_MONITORS = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: { name: servicemonitors.monitoring.coreos.com }
spec:
  group: monitoring.coreos.com
  scope: Namespaced
  names: { kind: ServiceMonitor, plural: servicemonitors }
  versions:
    - name: v1
      served: true
      storage: true
      schema: { openAPIV3Schema: { type: object, x-kubernetes-preserve-unknown-fields: true } }
"""

CHANNELS = [GATEWAY, DIRECT]
ledger = Ledger()


def tls(has_certificate: bool = True) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=FILES / "ca.pem")
    if has_certificate:
        context.load_cert_chain(FILES / "client.pem")
    return context


def under_load() -> AbstractContextManager[None]:
    return clients.running(
        *clients.publishers(("nsq-nsqd", 4150), ledger),
        clients.gateway_consumer(("nsq-gateway", 4155), ledger),
        clients.direct_consumer(("nsq-nsqlookupd", 4161), ledger),
    )


def wait_until_well() -> None:
    """The command gets its CA, certificate and secret from the pod."""
    wait_for("3 nodes are well", lambda: pods.status(PODS[0]).startswith("The cluster has 3 nodes, all well"))


def expect_refusal(words: str, action: Callable[[], object]) -> None:
    """`words` is a regular expression for the error."""
    try:
        action()
    except OSError as error:
        expect(re.search(words, str(error)) is not None, f"the refusal lacks {words}: {error}")
    else:
        raise Failure(f"there is no refusal with {words}")


def publish_once(access: Access) -> None:
    with closing(Connection(("nsq-nsqd", 4150), access)) as connection:
        clients.publish(connection, ledger, padding=100)


def make_the_secrets_as_in_the_manual() -> None:
    FILES.mkdir()
    (FILES / "auth.toml").write_text(CLIENTS)
    (FILES / "operator.secret").write_text("of the operator\n")
    (FILES / "prometheus.secret").write_text("of Prometheus")
    new_key = "openssl req -x509 -newkey rsa:2048 -noenc"
    shell(f"cd {FILES}; {new_key} -subj /CN=orders-ca -keyout ca.key -out ca.pem")
    signed = "-CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE"
    shell(f"cd {FILES}; {new_key} {signed} -subj /CN=shop -keyout - -out - >client.pem")
    section = Path("docs/kubernetes.md").read_text().partition("\n## Installing with TLS and roles\n")[2]
    shell(f"cd {FILES}; " + section.partition("```sh needs=kubernetes\n")[2].partition("```")[0])
    wire.usual.tls, wire.usual.secret = tls(), "of the shop"


def install() -> None:
    shell("kubectl create -f -; kubectl wait --for=condition=Established crd --all", SERVICE_MONITORS)
    secrets = "tls.existingSecret=nsq-tls,auth.existingSecret=nsq-auth"
    shell(f"helm install nsq {CHART} --wait --set {secrets},metrics.serviceMonitor.enabled=true")
    wait_until_well()
    for channel in CHANNELS:
        shell(f"kubectl exec {PODS[0]} -- /grapevine create {clients.TOPIC}/{channel}")
    with under_load():
        expect_progress(ledger)
        expect_all_delivered(ledger, CHANNELS)


def publish_over_https() -> None:
    for service in ("nsq-nsqd", 4152), ("nsq-gateway", 4156):
        with ledger.sending([ledger.new_message(clients.TOPIC, padding=100)], service[0]) as (body,):
            request(service, "POST", f"/pub?topic={clients.TOPIC}", body)


def refuse_clients_without_tls_or_a_secret() -> None:
    expect_refusal("403.*TLS_REQUIRED", lambda: get_json(("nsq-nsqd", 4151), "/stats", Access()))
    expect_refusal("401", lambda: get_json(("nsq-nsqd", 4152), "/stats", Access(tls())))
    expect_refusal("403.*the role read", lambda: get_json(("nsq-nsqd", 4152), "/stats"))
    expect_refusal("TLS required", lambda: publish_once(Access()))
    expect_refusal("E_AUTH_FIRST", lambda: publish_once(Access(tls())))
    expect_refusal("Connection refused", lambda: socket.create_connection((pods.address_of(PODS[0]), 4160)))


def file_of(reference: dict[str, str]) -> Path:
    """Saves the key of a secret that the ServiceMonitor refers to."""
    data = json.loads(shell(f"kubectl get secret {reference['name']} -o json"))["data"]
    file = FILES / f"{reference['name']}.{reference['key']}"
    file.write_bytes(base64.b64decode(data[reference["key"]]))
    return file


def access_of(endpoint: Any) -> Access:
    config = endpoint["tlsConfig"]
    context = ssl.create_default_context(cafile=file_of(config["ca"]["secret"]))
    if "cert" in config:
        context.load_cert_chain(file_of(config["cert"]["secret"]), file_of(config["keySecret"]))
    return Access(context, file_of(endpoint["authorization"]["credentials"]).read_text(), config["serverName"])


def scrape_as_the_service_monitor_says() -> None:
    monitor = json.loads(shell("kubectl get servicemonitor nsq-nsqd -o json"))["spec"]
    [endpoint] = monitor["endpoints"]
    expect(endpoint["scheme"] == "https", f"the scheme is {endpoint['scheme']}")
    labels = ",".join(f"{name}={value}" for name, value in monitor["selector"]["matchLabels"].items())
    targets = [
        (target["addresses"][0], port["port"])
        for part in json.loads(shell(f"kubectl get endpointslices -l {labels} -o json"))["items"]
        for target in part["endpoints"]
        for port in part["ports"]
        if port["name"] == endpoint["port"]
    ]
    expect(len(targets) == len(PODS), f"the targets are {targets}")
    for target in targets:
        metrics = request(target, "GET", endpoint["path"], access=access_of(endpoint))
        expect(b"\ngrapevine_ready 1\n" in metrics, f"{target} is not ready by its metrics")


def use_the_web_admin() -> None:
    admin, path = ("nsq-nsqadmin", 4171), f"/api/topics/{clients.TOPIC}"

    def shows_all_nodes() -> bool:
        topic = get_json(admin, path, Access(secret="of the operator"))
        expect(not topic["message"], topic["message"])
        return len(topic["nodes"]) == len(PODS)

    wait_for("the web admin shows the topic at all nodes", shows_all_nodes)
    expect_refusal("401", lambda: get_json(admin, path, Access()))


def roll_to_mutual_tls() -> None:
    """Direct consumers depend on DNS, so only the gateway's are punctual."""
    with under_load():
        expect_progress(ledger)
        expect_all_delivered(ledger, CHANNELS)
        began = ledger.now()
        shell(f"helm upgrade nsq {CHART} --reuse-values --wait --set tls.clientAuthPolicy=require-verify")
        shell("kubectl rollout status statefulset/nsq-nsqd")
        expect_progress(ledger)
        expect_no_delay(ledger, CHANNELS, began, punctual=[GATEWAY])
        wait_until_well()


def refuse_clients_without_a_certificate() -> None:
    stranger = Access(tls(has_certificate=False), "of the operator")
    # The node's reset can overtake its alert.
    ended = "certificate required|reset by peer|EOF occurred"
    expect_refusal(ended, lambda: get_json(("nsq-nsqd", 4152), "/stats", stranger))
    expect_refusal(ended, lambda: publish_once(stranger))


def drain_a_pod_by_hand() -> None:
    clients.publish_many((NAMES[2], 4150), ledger, count=100, padding=1_000)
    shell(f"kubectl exec {PODS[0]} -- /grapevine drain -wait {PODS[2]}")
    wait_for("publishers get the other pods", lambda: pods.endpoints("nsq-nsqd") == set(PODS[:2]))
    shell(f"kubectl exec {PODS[0]} -- /grapevine drain -undo {PODS[2]}")
    wait_for("publishers get all pods", lambda: pods.endpoints("nsq-nsqd") == set(PODS))


@contextmanager
def haproxy(variables: dict[str, Path]) -> Iterator[Path]:
    """Runs deploy/haproxy.cfg in front of the pods. Yields its log."""
    text = Path("deploy/haproxy.cfg").read_text()
    for number, pod in enumerate(PODS, start=1):
        text = text.replace(f" node{number}:", f" {pods.address_of(pod)}:")
    (FILES / "haproxy.cfg").write_text(text)
    log = LOGS / f"haproxy-{len(variables)}.log"
    command = ["/usr/sbin/haproxy", "-db", "-n", "1000", "-f", str(FILES / "haproxy.cfg")]
    with log.open("w") as out, subprocess.Popen(command, env=variables, stdout=out, stderr=out) as process:
        try:
            yield log
        finally:
            process.kill()


def serve_through_haproxy() -> None:
    ca = {"CHECK_CA_FILE": FILES / "ca.pem"}
    with haproxy(ca) as log:
        wait_for("checks without a certificate fail", lambda: log.read_text().count("has no server available") == 2)
    balancer = ("127.0.0.1", 4155)
    with haproxy({**ca, "CHECK_CLIENT_PEM": FILES / "client.pem"}) as log:
        with clients.running(*clients.publishers(balancer, ledger), clients.gateway_consumer(balancer, ledger)):
            # That takes several rounds of checks.
            expect_progress(ledger, count=300)
        expect(clients.TOPIC in get_json(("127.0.0.1", 4156), "/topics")["topics"], "the topic is not listed")
        expect("is DOWN" not in log.read_text(), log.read_text())


def close_the_ledger() -> None:
    with under_load():
        report(ledger, CHANNELS)


if __name__ == "__main__":
    with_either_tls = [
        publish_over_https,
        refuse_clients_without_tls_or_a_secret,
        scrape_as_the_service_monitor_says,
        use_the_web_admin,
    ]
    steps = [
        make_the_secrets_as_in_the_manual,
        install,
        *with_either_tls,
        roll_to_mutual_tls,
        *with_either_tls,
        refuse_clients_without_a_certificate,
        drain_a_pod_by_hand,
        serve_through_haproxy,
        close_the_ledger,
    ]
    try:
        play(steps, f"{pods.DIAGNOSIS}; kubectl exec {PODS[0]} -- /grapevine status")
    finally:
        ledger.write(LOGS / "ledger.txt")
