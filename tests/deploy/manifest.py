"""deploy/kubernetes.yaml, whose nodes have no replicas: a rolling update must move each message before its pod ends."""

from contextlib import AbstractContextManager

import clients
import pods
from clients import DIRECT, GATEWAY
from deliveries import expect_all_delivered, expect_no_delay, expect_progress, report
from harness.ledger import Ledger
from steps import LOGS, play, shell

NODES = [f"grapevine-{number}" for number in range(3)]

CHANNELS = [GATEWAY, DIRECT]
ledger = Ledger()


def under_load() -> AbstractContextManager[None]:
    return clients.running(
        *clients.publishers(("grapevine-publish", 4150), ledger),
        clients.gateway_consumer(("grapevine-gateway", 4155), ledger),
        clients.direct_consumer(("grapevine-lookup", 4161), ledger),
    )


def apply() -> None:
    image = shell("ctr -n k8s.io images list -q | grep library/grapevine:")
    keys = shell("tar -xf $RIG/image-root.tar -C /run ./grapevine; /run/grapevine key new")
    shell("kubectl create secret generic grapevine-gossip --from-file=keys.toml=/dev/stdin", keys)
    shell(f"sed 's|image: grapevine$|image: {image}|' deploy/kubernetes.yaml | kubectl apply -f -")
    shell("kubectl rollout status statefulset/grapevine")
    pods.wait_until_well(NODES)
    clients.create_channels((pods.address_of(NODES[0]), 4151), CHANNELS)


def roll_under_load() -> None:
    with under_load():
        expect_progress(ledger)
        expect_all_delivered(ledger, CHANNELS)
        began = ledger.now()
        shell("kubectl rollout restart statefulset/grapevine; kubectl rollout status statefulset/grapevine")
        expect_progress(ledger)
        expect_no_delay(ledger, CHANNELS, began, punctual=CHANNELS)
        pods.wait_until_well(NODES)
        report(ledger, CHANNELS)


if __name__ == "__main__":
    try:
        play([apply, roll_under_load], f"{pods.DIAGNOSIS}; kubectl exec grapevine-0 -- /grapevine status")
    finally:
        ledger.write(LOGS / "ledger.txt")
