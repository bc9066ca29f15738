"""The life of a Helm release, from its installation to its removal, with one ledger for all of it."""

import signal
from contextlib import AbstractContextManager, suppress

import clients
import pods
from clients import DIRECT, GATEWAY
from deliveries import expect_all_delivered, expect_no_delay, expect_progress, report
from harness.ledger import Ledger
from harness.wire import Refused, get_json, request
from steps import LOGS, attempt, expect, play, shell, wait_for

CHART = "deploy/helm/grapevine"
THREE = [f"nsq-nsqd-{number}" for number in range(3)]
FIVE = [f"nsq-nsqd-{number}" for number in range(5)]

# Each pod that leaves gets a backlog that is too large to move in the last moments of a stop. With so many topics, some
# almost certainly have both their replicas on these pods.
BACKLOG_TOPICS = [f"backlog-{number}" for number in range(10)]
BACKLOG_MESSAGES = 200
LARGE_BYTES = 100_000

CHANNELS = [GATEWAY, DIRECT]
ledger = Ledger()


def publishing() -> AbstractContextManager[None]:
    return clients.running(*clients.publishers(("nsq-nsqd", 4150), ledger))


def consuming() -> AbstractContextManager[None]:
    through_gateway = clients.gateway_consumer(("nsq-gateway", 4155), ledger)
    return clients.running(through_gateway, clients.direct_consumer(("nsq-nsqlookupd", 4161), ledger))


def upgrade(settings: str) -> None:
    shell(f"helm upgrade nsq {CHART} --reuse-values --wait --set {settings}")


def expect_endpoints(service: str, wanted: set[str], seconds: float = 60) -> None:
    wait_for(f"{service} leads to {sorted(wanted)}", lambda: pods.endpoints(service) == wanted, seconds)


def expect_rolling_update(settings: str, punctual_channels: list[str]) -> None:
    with consuming(), publishing():
        expect_progress(ledger)
        expect_all_delivered(ledger, CHANNELS)
        addresses = {pods.address_of(pod) for pod in THREE}
        began = ledger.now()
        upgrade(settings)
        shell("kubectl rollout status statefulset/nsq-nsqd")
        expect(addresses.isdisjoint(pods.address_of(pod) for pod in THREE), "not all pods have been replaced")
        expect_progress(ledger)
        expect_no_delay(ledger, CHANNELS, began, punctual=punctual_channels)
        pods.wait_until_well(THREE)


def install() -> None:
    shell(f"helm install nsq {CHART} --wait")
    # Without waiting: this is the manual's next command.
    pods.expect_one_cluster(THREE)
    expect(pods.status(THREE[0]).startswith("The cluster has 3 nodes, all well"), "the cluster is not complete")
    clients.create_channels((pods.address_of(THREE[0]), 4151), CHANNELS)
    with consuming(), publishing():
        expect_progress(ledger)
        expect_all_delivered(ledger, CHANNELS)
    admin = ("nsq-nsqadmin", 4171)
    wait_for("the web admin shows the topic", lambda: clients.TOPIC in get_json(admin, "/api/topics")["topics"])


def scale_to_five_and_back_with_a_backlog_and_no_consumers() -> None:
    with publishing():
        upgrade("nsqd.replicaCount=5")
        wait_for("five pods are ready", lambda: pods.endpoints("nsq-nsqd") == set(FIVE))
        pods.expect_one_cluster(FIVE)
        for address in map(pods.address_of, FIVE[3:]):
            for topic in BACKLOG_TOPICS:
                clients.create_channels((address, 4151), CHANNELS, topic)
                clients.publish_many((address, 4150), ledger, BACKLOG_MESSAGES, LARGE_BYTES, topic)
        upgrade("nsqd.replicaCount=3")
        shell("kubectl wait --for=delete --timeout=120s pod/nsq-nsqd-3 pod/nsq-nsqd-4")
        shell("kubectl delete pvc data-nsq-nsqd-3 data-nsq-nsqd-4")
    of_backlog = [
        clients.gateway_consumer(("nsq-gateway", 4155), ledger, topic, channel)
        for topic in BACKLOG_TOPICS
        for channel in CHANNELS
    ]
    with consuming(), clients.running(*of_backlog):
        expect_all_delivered(ledger, CHANNELS)
        pods.wait_until_well(THREE)


def refuse_a_secret_with_another_key() -> None:
    other_key = shell("kubectl exec nsq-nsqd-0 -- /grapevine key new")
    shell("kubectl create secret generic other --from-file=keys.toml=/dev/stdin", other_key)
    refusal = attempt(f"helm upgrade nsq {CHART} --reuse-values --set gossip.existingSecret=other").stderr
    expect("lacks the key of the running nodes" in refusal, f"Helm says: {refusal}")


def roll_to_a_copy_of_the_key() -> None:
    keys = shell("kubectl get secret nsq-gossip -o jsonpath='{.data.keys\\.toml}' | base64 -d")
    shell("kubectl create secret generic own-gossip --from-file=keys.toml=/dev/stdin", keys)
    expect_rolling_update("gossip.existingSecret=own-gossip", [GATEWAY, DIRECT])


def lose_a_pod_with_its_volume() -> None:
    lost = THREE[1]
    with publishing():
        clients.publish_many((pods.address_of(lost), 4150), ledger, count=500, padding=1_000)
        # Like a dead machine's pod, a frozen one stays in the API and answers nothing.
        pods.signal_node(lost, signal.SIGSTOP)
        for service in "nsq-nsqlookupd", "nsq-gateway", "nsq-nsqd":
            expect_endpoints(service, set(THREE) - {lost}, seconds=20)
        shell(f"kubectl delete pvc data-{lost} --wait=false; kubectl delete pod {lost} --wait=false")
        pods.signal_node(lost, signal.SIGKILL)
        with consuming():
            expect_all_delivered(ledger, CHANNELS)
            # The new pod must take the place of the lost member.
            pods.wait_until_well(THREE)


def drain_a_pod_by_hand() -> None:
    drained = THREE[2]
    address = pods.address_of(drained)
    clients.publish_many((address, 4150), ledger, count=500, padding=1_000)
    shell(f"kubectl exec nsq-nsqd-0 -- /grapevine drain -wait {address}")
    expect_endpoints("nsq-nsqd", set(THREE) - {drained})
    with consuming():
        expect_all_delivered(ledger, CHANNELS)
    shell(f"kubectl exec nsq-nsqd-0 -- /grapevine drain -undo {address}")
    expect_endpoints("nsq-nsqd", set(THREE))


def fill_disk(pod: str) -> None:
    address = pods.address_of(pod)
    pods.resize_volume(pod, free_bytes=40_000_000)

    def is_full() -> bool:
        with suppress(Refused):
            clients.publish_many((address, 4150), ledger, count=1_000, padding=LARGE_BYTES)
        try:
            request((address, 4151), "GET", "/health/ready")
        except Refused:
            return True
        return False

    wait_for(f"the disk of {pod} is full", is_full)


def fill_all_disks() -> None:
    fill_disk(THREE[0])
    expect_endpoints("nsq-nsqd", set(THREE[1:]))
    for pod in THREE[1:]:
        fill_disk(pod)
    expect_endpoints("nsq-gateway", set(THREE))
    with consuming():
        expect_all_delivered(ledger, CHANNELS)
        with publishing():
            expect_progress(ledger)


def grow_the_volumes() -> None:
    """The manual's steps. Resizing the file systems stands in for a storage driver."""
    addresses = [pods.address_of(pod) for pod in THREE]
    with consuming(), publishing():
        for pod in THREE:
            pods.resize_volume(pod, free_bytes=1_000_000_000)
        shell("kubectl delete statefulset nsq-nsqd --cascade=orphan")
        upgrade("nsqd.persistence.size=20Gi")
        pods.wait_until_well(THREE)
    expect(addresses == [pods.address_of(pod) for pod in THREE], "pods were restarted")


def roll_out_a_bad_flag_and_roll_back() -> None:
    with consuming(), publishing():
        shell(f"helm upgrade nsq {CHART} --reuse-values --set 'nsqd.extraArgs={{-max-msg-sise=1}}'")
        last_words = "kubectl get pod nsq-nsqd-2 -o jsonpath={..terminated.message}"
        wait_for("the pod's status names the flag", lambda: "max-msg-sise" in shell(last_words))
        expect_endpoints("nsq-nsqlookupd", set(THREE[:2]))
        expect_progress(ledger)
        expect_all_delivered(ledger, CHANNELS)
        shell("helm rollback nsq --wait")
        pods.wait_until_well(THREE)


def uninstall_with_a_backlog_and_install_again() -> None:
    with publishing():
        expect_progress(ledger)
    shell("helm uninstall nsq --wait; kubectl wait --for=delete --timeout=120s pod --all")
    left = shell("kubectl get statefulsets,deployments,pdb,services -l app.kubernetes.io/instance=nsq -o name")
    expect(not left, f"these are left: {left}")
    shell(f"helm install nsq {CHART} --wait --set nsqd.broadcastAddress=podName")
    pods.expect_one_cluster(THREE)
    with consuming():
        expect_all_delivered(ledger, CHANNELS)


def roll_with_names_in_dns() -> None:
    """Direct consumers depend on DNS then, but gateways do not."""
    expect_rolling_update("nsqd.podAnnotations.restarted=once", [GATEWAY])


def close_the_ledger() -> None:
    with consuming():
        report(ledger, CHANNELS)


if __name__ == "__main__":
    steps = [
        install,
        scale_to_five_and_back_with_a_backlog_and_no_consumers,
        refuse_a_secret_with_another_key,
        roll_to_a_copy_of_the_key,
        lose_a_pod_with_its_volume,
        drain_a_pod_by_hand,
        fill_all_disks,
        grow_the_volumes,
        roll_out_a_bad_flag_and_roll_back,
        uninstall_with_a_backlog_and_install_again,
        roll_with_names_in_dns,
        close_the_ledger,
    ]
    try:
        play(steps, f"{pods.DIAGNOSIS}; kubectl exec nsq-nsqd-0 -- /grapevine status")
    finally:
        ledger.write(LOGS / "ledger.txt")
