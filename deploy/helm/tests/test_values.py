"""Every value of the chart is obeyed or refused. Needs only `helm`."""

import json
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

CHART = Path(__file__).resolve().parent.parent / "grapevine"
# Turns on the parts whose values would otherwise not be read.
BASE = CHART.parent / "tests/everything.yaml"

SWITCHES = [
    "auth.http",
    "gateway.enabled",
    "metrics.enabled",
    "metrics.prometheusRule.enabled",
    "metrics.serviceMonitor.enabled",
    "metrics.serviceMonitor.honorLabels",
    "nsqadmin.enabled",
    "nsqadmin.ingress.enabled",
    "nsqd.persistence.enabled",
    "nsqd.podDisruptionBudget.enabled",
]

REFUSED: dict[str, list[object]] = {
    "saftey": ["power"],
    "enabled": [False],
    "fullnameOverride": ["queue"],
    "auth.existingsecret": ["clients"],
    "auth.http": ["", "maybe"],
    "clusterName": [1.1, 20240101],
    "commonLabels": [{"team": 1}, {"app.kubernetes.io/name": "queue"}],
    "copies.replicas": ["two", "^orders=3", 2.5, -1],
    "gateway.service.tcpNodePort": ["host:30155", 70000, "70000"],
    "gateway.service.type": ["nodeport", "headless"],
    "gossip.existingSecret": [True, "namespace/name"],
    "image.repository": ["https://example.org/grapevine", "grapevine:1", None],
    "image.tag": [1.1],
    "metrics.serviceMonitor.interval": [30, "30"],
    "metrics.serviceMonitor.scheme": ["tcp"],
    "nsqadmin.basePath": ["https://example.org/queues", "/a #b"],
    "nsqadmin.ingress.host": ["https://example.org", "example.org:443"],
    "nsqd.broadcastAddress": ["host:4150"],
    "nsqd.drainSeconds": ["5m", "60s", "060", -1, None],
    "nsqd.enabled": [False],
    "nsqd.extraArgs": ["-verbose", [{"-log-level": "warn"}], [None]],
    "nsqd.fullnameOverride": ["n" * 53],
    "nsqd.persistence.size": [10, "10", "500m", "10GB"],
    "nsqd.podDisruptionBudget.minAvailable": [2],
    "nsqd.replicaCount": [None, "010"],
    "nsqd.resources": [{"memory": "1Gi"}],
    "nsqd.service.port": [4000],
    "nsqd.stopWaitSeconds": ["5m", True],
}

OBEYED: list[tuple[str, object, str]] = [
    ("auth.http", None, "-http-auth=true"),
    ("clusterName", "shop #2", '"-cluster-name=shop #2"'),
    ("clusterName", 7, "-cluster-name=7"),
    ("copies.replicas", "4", "-replicas=4"),
    ("gateway.service.type", "LoadBalancer", "nodePort: 30155"),
    ("gossip.existingSecret", "1e3", 'secretName: "1e3"'),
    ("image.repository", "example.org:5000/grapevine", "example.org:5000/grapevine:1.0"),
    ("image.tag", 20240101, "grapevine:20240101"),
    ("image.tag", 0, 'grapevine:0"'),
    ("metrics.serviceMonitor.namespace", "007", 'namespace: "007"'),
    ("metrics.serviceMonitor.scheme", "HTTPS", "scheme: https"),
    ("nsqadmin.ingress.ingressClassName", "no", 'ingressClassName: "no"'),
    ("nsqadmin.service.type", "LoadBalancer", "nodePort: 30171"),
    ("nsqd.drainSeconds", "300", "terminationGracePeriodSeconds: 420"),
    ("nsqd.drainSeconds", 1000000, "-drain-on-stop=1000000s"),
    ("nsqd.drainSeconds", 1.5, "-drain-on-stop=1.5s"),
    ("nsqd.extraArgs", ["-max-msg-size", 4194304], '- "4194304"'),
    ("nsqd.fullnameOverride", "on", 'name: "on"'),
    ("nsqd.persistence.size", 10**10, 'storage: "10000000000"'),
    ("nsqd.podDisruptionBudget.maxUnavailable", "25%", "maxUnavailable: 25%"),
    ("nsqd.serviceAccountName", 12, 'serviceAccountName: "12"'),
    ("nsqd.stopWaitSeconds", None, "-stop-wait=60s"),
    ("tls.existingSecret", 12, 'secretName: "12"'),
    ("tls.required", "tcp-https", "-tls-required=tcp-https"),
]


def template(*flags: str, chart: Path = CHART, values: object = None) -> subprocess.CompletedProcess[str]:
    command = ["helm", "template", "--kube-version=1.30.0", "nsq", str(chart), *flags, "--values=-"]
    return subprocess.run(command, input=json.dumps(values or {}), capture_output=True, text=True, check=False)


def with_value(path: str, value: object) -> subprocess.CompletedProcess[str]:
    for key in reversed(path.split(".")):
        value = {key: value}
    return template(f"--values={BASE}", values=value)


class Values(unittest.TestCase):
    def manifest(self, result: subprocess.CompletedProcess[str]) -> str:
        self.assertEqual(result.returncode, 0, result.stderr)
        return result.stdout

    def test_a_refusal_names_the_value(self) -> None:
        for path, values in REFUSED.items():
            for value in values:
                with self.subTest(path=path, value=value):
                    result = with_value(path, value)
                    self.assertNotEqual(result.returncode, 0)
                    self.assertIn(path.split(".")[-1], result.stderr)

    def test_values_that_contradict_the_defaults_are_refused(self) -> None:
        for setting in "copies.minReplicas=0", "copies.minReplicas=3", "metrics.serviceMonitor.scheme=https":
            with self.subTest(setting):
                result = template(f"--set=metrics.serviceMonitor.enabled=true,{setting}")
                self.assertIn(setting.partition("=")[0], result.stderr)

    def test_values_are_obeyed(self) -> None:
        for path, value, expected in OBEYED:
            with self.subTest(path=path, value=value):
                self.assertIn(expected, self.manifest(with_value(path, value)))

    def test_all_spellings_of_a_switch_agree(self) -> None:
        for path in SWITCHES:
            for meaning, spellings in (True, ["yes", 1]), (False, ["false", "Off"]):
                expected = self.manifest(with_value(path, meaning))
                for spelling in spellings:
                    with self.subTest(path=path, spelling=spelling):
                        self.assertTrue(self.manifest(with_value(path, spelling)) == expected)

    def test_any_empty_value_clears_an_optional_one(self) -> None:
        empties: list[object] = [None, "", False, [], {}]
        for empty in empties:
            with self.subTest(empty=empty):
                self.manifest(template(values={"nsqd": {"tolerations": empty, "priorityClassName": empty}}))

    def test_values_for_the_other_pods_of_nsq_are_accepted(self) -> None:
        self.manifest(template("--set=nsqd.enabled=true,nsqlookupd.replicaCount=3,metrics.image.tag=2.0.2"))

    def test_a_manifest_for_other_tools_has_no_hook(self) -> None:
        self.assertIn("keys.toml: ", self.manifest(template("--no-hooks")))

    def test_as_a_subchart(self) -> None:
        with tempfile.TemporaryDirectory() as folder:
            parent = Path(folder)
            shutil.copytree(CHART, parent / "charts/grapevine")
            dependency = {"name": "grapevine", "version": "*", "alias": "queue", "condition": "queue.enabled"}
            metadata = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": [dependency]}
            (parent / "Chart.yaml").write_text(json.dumps(metadata))
            flag = "--set=global.team=shop,queue.enabled=true,queue.auth.existingSecret=clients,queue.auth.http=yes"
            self.assertIn("-http-auth=true", self.manifest(template(flag, chart=parent)))
            self.assertNotIn("kind:", self.manifest(template("--set=queue.enabled=false", chart=parent)))
            self.assertIn("saftey", template("--set=queue.saftey=power", chart=parent).stderr)


if __name__ == "__main__":
    unittest.main()
