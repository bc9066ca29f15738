"""The backup and the restore of docs/kubernetes.md, typed as they stand there."""

import re
import tempfile
from pathlib import Path

import chart
import pods
from chart import CHANNELS, THREE, consuming, ledger, publishing
from deliveries import expect_progress, report
from steps import LOGS, attempt, expect, play, shell

SECTION = Path("docs/kubernetes.md").read_text().partition("## Backup and restore")[2].partition("\n## ")[0]
BACK_UP, RESTORE = re.findall(r"```sh needs=kubernetes\n(.*?)```", SECTION, re.DOTALL)
FOLDER = tempfile.mkdtemp(dir="/run")


def back_up_a_backlog() -> None:
    with publishing():
        expect_progress(ledger)
    typed = attempt(f"cd {FOLDER}; {BACK_UP}")
    expect(typed.returncode == 0, typed.stderr)
    here, in_pods = (re.findall(r"^[0-9a-f]{64}", text, re.MULTILINE) for text in (typed.stdout, typed.stderr))
    expect(len(here) == 3 and here == in_pods, f"the checksums differ: {typed.stdout}{typed.stderr}")


def lose_all_volumes() -> None:
    shell("helm uninstall nsq --wait; kubectl delete pod --all --force; kubectl delete pvc --all")
    shell(f"helm install nsq {chart.CHART} --wait")


def restore_and_deliver_the_backlog() -> None:
    shell(f"cd {FOLDER}; {RESTORE}")
    with consuming():
        pods.wait_until_well(THREE)
        report(ledger, CHANNELS)


if __name__ == "__main__":
    try:
        steps = [chart.install, back_up_a_backlog, lose_all_volumes, restore_and_deliver_the_backlog]
        play(steps, f"{pods.DIAGNOSIS}; kubectl exec nsq-nsqd-0 -- /grapevine status")
    finally:
        ledger.write(LOGS / "ledger.txt")
