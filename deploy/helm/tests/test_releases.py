"""Upgrades and rollbacks against a real API server, without pods.

Needs helm, kubectl, etcd, kube-apiserver, openssl and the repository's history. Run it as a program: it then enters a
network namespace of its own.
"""

import base64
import json
import os
import secrets
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
CHART = ROOT / "deploy/helm/grapevine"
# This chart stores the key in every revision, and has no schema.
EARLIER_COMMIT = "78f5873"
EARLIER_CHART = "./deploy/helm/grapevine"
SERVERS = [
    "etcd --unsafe-no-fsync",
    (
        "kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address=10.244.0.1 --token-auth-file=tokens "
        "--service-cluster-ip-range=10.96.0.0/16 --tls-cert-file=crt --tls-private-key-file=key "
        "--service-account-issuer=test --service-account-key-file=crt --service-account-signing-key-file=key"
    ),
]
KUBECONFIG = {
    "clusters": [{"name": "test", "cluster": {"server": "https://127.0.0.1:6443", "certificate-authority": "crt"}}],
    "users": [{"name": "test", "user": {"token": "test"}}],
    "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
    "current-context": "test",
}


class CommandError(AssertionError):
    pass


def shell(command: str, text: str = "") -> str:
    result = subprocess.run(command, shell=True, input=text, capture_output=True, text=True, check=False)
    if result.returncode:
        raise CommandError(f"{command}: {result.stderr}")
    return result.stdout


def new_key() -> str:
    return f'[[key]]\nid = 2\nkey = "{secrets.token_hex(32)}"\nuse = true\n'


def setUpModule() -> None:
    if "OWN_NETWORK" not in os.environ:
        raise RuntimeError("run this file as a program")
    folder = unittest.enterModuleContext(tempfile.TemporaryDirectory())
    shell(f"git -C '{ROOT}' archive {EARLIER_COMMIT} deploy | tar -x -C {folder}")
    os.chdir(folder)
    os.environ.update(HOME=folder, KUBECONFIG=f"{folder}/config")
    Path("config").write_text(json.dumps(KUBECONFIG))
    Path("tokens").write_text("test,test,test,system:masters\n")
    shell("ip link set lo up")
    shell("openssl req -x509 -nodes -subj /CN=api -keyout key -out crt -addext subjectAltName=IP:127.0.0.1")
    for command in SERVERS:
        server = subprocess.Popen(command.split(), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        unittest.addModuleCleanup(server.wait)
        unittest.addModuleCleanup(server.kill)
    deadline = time.monotonic() + 90
    while not shell("kubectl get namespace default || true"):
        if time.monotonic() > deadline:
            raise TimeoutError("the API server does not start")
        time.sleep(1)


class ClientSide(unittest.TestCase):
    server_side = False

    def setUp(self) -> None:
        self.release = f"r{secrets.token_hex(4)}"
        self.secret = f"{self.release}-gossip"
        self.is_helm_3 = shell("helm version --short").startswith("v3")
        if self.is_helm_3 and self.server_side:
            self.skipTest("Helm 3 has no server-side apply")

    def install(self, chart: Path | str = CHART, flags: str = "") -> None:
        method = "" if self.is_helm_3 else f"--server-side={self.server_side}"
        shell(f"helm install {self.release} '{chart}' {method} {flags}")

    def upgrade(self, settings: str = "nsqd.replicaCount=4") -> str:
        return shell(f"helm upgrade {self.release} '{CHART}' --reuse-values --set {settings}")

    def key(self) -> str:
        secret = json.loads(shell(f"kubectl get secret {self.secret} -o json"))
        return base64.b64decode(secret["data"]["keys.toml"]).decode()

    def rotate(self, name: str = "") -> str:
        key = new_key()
        patch = json.dumps({"data": {"keys.toml": base64.b64encode(key.encode()).decode()}})
        shell(f"kubectl patch secret {name or self.secret} --patch-file=/dev/stdin", patch)
        return key

    def recreate(self, name: str, key: str) -> str:
        shell(f"kubectl delete secret {name} --ignore-not-found")
        shell(f"kubectl create secret generic {name} --from-file=keys.toml=/dev/stdin", key)
        return key

    def expect_rollback_to_keep(self, key: str) -> None:
        self.upgrade("nsqd.replicaCount=5")
        self.assertEqual(self.key(), key)
        shell(f"helm rollback {self.release}")
        self.assertEqual(self.key(), key)

    def test_rollback_keeps_a_rotated_key(self) -> None:
        self.install()
        self.expect_rollback_to_keep(self.rotate())
        key = self.recreate(self.secret, new_key())
        self.expect_rollback_to_keep(key)
        shell(f"helm uninstall {self.release}")
        self.install()
        self.assertEqual(self.key(), key)

    def test_earlier_release_hands_its_key_over(self) -> None:
        self.install(EARLIER_CHART)
        key = self.rotate()
        self.assertIn("once more", self.upgrade())
        self.assertNotIn("once more", self.upgrade())
        self.assertEqual(self.key(), key)
        self.expect_rollback_to_keep(self.rotate())

    def test_earlier_release_with_an_annotated_secret_needs_one_upgrade(self) -> None:
        self.install(EARLIER_CHART)
        shell(f"kubectl annotate secret {self.secret} helm.sh/resource-policy=keep")
        self.upgrade()
        self.expect_rollback_to_keep(self.rotate())

    def test_earlier_release_can_roll_back_at_each_step(self) -> None:
        self.install(EARLIER_CHART)
        key = self.key()
        self.expect_rollback_to_keep(key)
        self.upgrade()
        self.upgrade()
        # Helm 3 fails once if the target revision has an object that exists, but that the last revision lacks.
        rollback = f"helm rollback {self.release} 4"
        shell(f"{rollback} || {rollback}" if self.is_helm_3 else rollback)
        self.assertEqual(self.key(), key)

    def test_earlier_release_keeps_a_recreated_secret_over_a_failed_upgrade(self) -> None:
        self.install(EARLIER_CHART)
        key = self.recreate(self.secret, new_key())
        with self.assertRaisesRegex(CommandError, "Forbidden"):
            self.upgrade("nsqd.persistence.size=20Gi")
        self.upgrade()
        self.assertEqual(self.key(), key)

    def test_earlier_release_names_the_generated_secret_as_its_own(self) -> None:
        self.install(EARLIER_CHART)
        key = self.key()
        self.upgrade(f"gossip.existingSecret={self.secret}")
        self.assertEqual(self.key(), key)

    def test_earlier_values_are_reused(self) -> None:
        key = self.recreate(self.secret, new_key())
        settings = f"gossip.existingSecret={self.secret},image.tag=20240101,nsqlookupd.replicaCount=3,nsqd.typo=1"
        self.install(EARLIER_CHART, f"--set {settings},auth.existingSecret=clients --set-string nsqd.drainSeconds=9")
        with self.assertRaisesRegex(CommandError, "typo"):
            self.upgrade()
        shell(f"helm upgrade {self.release} '{CHART}' --reset-then-reuse-values --set nsqd.typo=null")
        self.assertIn("nsqlookupd.replicaCount", self.upgrade("auth.http=null"))
        manifest = shell(f"helm get manifest {self.release}")
        for expected in "grapevine:20240101", "-drain-on-stop=9s", "-stop-wait=60s", "-http-auth=true":
            self.assertIn(expected, manifest)
        self.assertEqual(self.key(), key)

    def test_another_secret_needs_the_running_key(self) -> None:
        self.install()
        own = f"{self.release}-own"
        self.recreate(own, new_key())
        with self.assertRaisesRegex(CommandError, "lacks the key of the running nodes"):
            self.upgrade(f"gossip.existingSecret={own}")
        self.recreate(own, self.key())
        self.upgrade(f"gossip.existingSecret={own}")
        key = self.rotate(own)
        self.upgrade()
        with self.assertRaisesRegex(CommandError, "lacks the key of the running nodes"):
            self.upgrade("gossip.existingSecret=")
        shell(f"kubectl delete secret {self.secret}")
        self.upgrade("gossip.existingSecret=")
        self.assertEqual(self.key(), key)

    def test_a_lost_key_is_not_replaced_under_running_nodes(self) -> None:
        self.install()
        shell(f"kubectl delete secret {self.secret}")
        with self.assertRaisesRegex(CommandError, "is missing"):
            self.upgrade()
        shell(f"kubectl scale statefulset {self.release}-nsqd --replicas=0")
        self.upgrade("nsqd.replicaCount=0")
        self.assertIn("[[key]]", self.key())


class ServerSide(ClientSide):
    server_side = True


if __name__ == "__main__":
    if "OWN_NETWORK" not in os.environ:
        os.environ["OWN_NETWORK"] = "1"
        os.execvp("unshare", ["unshare", "--net", "--map-root-user", sys.executable, *sys.argv])
    unittest.main()
