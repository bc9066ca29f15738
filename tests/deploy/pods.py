"""Looks at the nodes of a StatefulSet, and does to them what kubectl cannot."""

import json
import os
import signal
from contextlib import suppress
from pathlib import Path

from harness.wire import get_json
from steps import expect, shell, wait_for

DIAGNOSIS = "kubectl get pods,pvc,endpointslices -o wide; kubectl get events | tail -n 20"


def address_of(pod: str) -> str:
    return shell(f"kubectl get pod {pod} -o jsonpath={{.status.podIP}}")


def endpoints(service: str) -> set[str]:
    """The pods to which a service leads."""
    slices = json.loads(shell(f"kubectl get endpointslices -l kubernetes.io/service-name={service} -o json"))["items"]
    return {it["targetRef"]["name"] for part in slices for it in part["endpoints"] or [] if it["conditions"]["ready"]}


def expect_one_cluster(pods: list[str]) -> None:
    """Each pod must have exactly these pods as its members, all of them up."""
    for pod in pods:
        members = get_json((address_of(pod), 4151), "/members")["members"]
        found = sorted(f"{it['hostname']} is {it['state']}" for it in members)
        expect(found == [f"{name} is alive" for name in pods], f"for {pod}, {', '.join(found)}")


def status(pod: str) -> str:
    """Fails unless all is well."""
    return shell(f"kubectl exec {pod} -- /grapevine status")


def wait_until_well(pods: list[str]) -> None:
    def is_well() -> bool:
        expect_one_cluster(pods)
        return status(pods[0]).startswith(f"The cluster has {len(pods)} nodes, all well")

    wait_for(f"{len(pods)} nodes are well", is_well)


def signal_node(pod: str, number: signal.Signals) -> None:
    """The rig's PID namespace has only its own processes."""
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if f"POD_NAME={pod}".encode() in (process / "environ").read_bytes().split(b"\0"):
                return os.kill(int(process.name), number)
    expect(False, f"{pod} has no process")


def resize_volume(pod: str, free_bytes: int) -> None:
    volume = "/run/volumes/" + shell(f"kubectl get pvc data-{pod} -o jsonpath={{.spec.volumeName}}")
    usage = os.statvfs(volume)
    used_bytes = (usage.f_blocks - usage.f_bfree) * usage.f_frsize
    shell(f"mount -o remount,size={used_bytes + free_bytes} {volume}")
