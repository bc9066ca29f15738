"""The cluster of docs/install.md, with a loopback address for each machine."""

import os
import re
import ssl
import subprocess
from pathlib import Path

from harness.node import Node
from harness.waiting import wait_for
from harness.wire import Access

ROOT = Path(__file__).resolve().parents[2]
HOSTS = {"n1": "127.0.0.11", "n2": "127.0.0.12", "n3": "127.0.0.13"}
PORTS = {
    "tcp": 4150,
    "http": 4151,
    "https": 4152,
    "gateway-tcp": 4155,
    "gateway-http": 4156,
    "lookup-http": 4161,
    "gossip": 4162,
}
# Another name of n2, which the certificate lacks.
UNLISTED_HOST = "unlisted"


def secured_node(name: str, program: Path, folder: Path) -> Node:
    tls = ssl.create_default_context(cafile=folder / "ca.pem")
    # As Python does since 3.13.
    tls.verify_flags |= ssl.VERIFY_X509_STRICT
    access = Access(tls, (folder / "operator.secret").read_text().strip(), server_name=name)
    # The default id comes from the host name, which these nodes share.
    flags = [f"-config={folder}/grapevine.toml", f"-node-id={name[1:]}"]
    node = Node(name, folder, [program, "nsqd"], HOSTS[name], PORTS, flags, access)
    node.set_flag("-broadcast-address", name)
    return node


def name_hosts(folder: Path) -> None:
    assert os.getpid() == 1, "this is safe only in namespaces such as those of tests/examples/run"
    names = {"localhost": "127.0.0.1", **HOSTS, UNLISTED_HOST: HOSTS["n2"]}
    (folder / "hosts").write_text("".join(f"{address} {name}\n" for name, address in names.items()))
    subprocess.run(["mount", "--bind", folder / "hosts", "/etc/hosts"], check=True)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)


def create_files(program: Path, folder: Path) -> None:
    """Types the steps of the guide that create keys and secrets."""
    (folder / "deploy").symlink_to(ROOT / "deploy")
    (folder / "grapevine").symlink_to(program)
    steps = re.findall(r"(?ms)^```sh cluster\n(.*?)^```", (ROOT / "docs/install.md").read_text())
    script = "".join(step for step in steps if "openssl" in step)
    env = {"PATH": f"{folder}:{os.environ['PATH']}"}
    with (folder / "install.log").open("w") as log:
        subprocess.run(["bash", "-ec", script], cwd=folder, env=env, stdout=log, stderr=log, check=True)
    config = (ROOT / "deploy/production.toml").read_text()
    (folder / "grapevine.toml").write_text(config.replace("/etc/grapevine", str(folder)))


def start_cluster(program: Path, folder: Path) -> list[Node]:
    name_hosts(folder)
    create_files(program, folder)
    nodes = [secured_node(name, program, folder) for name in HOSTS]
    for node in nodes:
        node.start()

    def obstacle() -> str | None:
        return next((node.name for node in nodes if len(node.producers()) < len(nodes)), None)

    wait_for("each node knows the others", obstacle)
    return nodes
