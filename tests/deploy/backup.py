"""The backup and the restore of docs/kubernetes.md, typed as they stand there."""

import re
import tempfile
from pathlib import Path

import chart
import pods
from chart import CHANNELS, THREE, consuming, ledger, publishing
from deliveries import expect_progress, report
from steps import LOGS, attempt, expect, play, shell

FOLDER = tempfile.mkdtemp(dir="/run")


def commands_under(heading: str) -> str:
    section = Path("docs/kubernetes.md").read_text().partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    blocks = re.findall(r"```sh needs=kubernetes\n(.*?)```", section, re.DOTALL)
    expect(len(blocks) > 0, f"the manual has no commands under {heading!r}")
    return "".join(blocks)


def back_up_a_backlog() -> None:
    with publishing():
        expect_progress(ledger)
    typed = attempt(f"cd {FOLDER}; {commands_under('Making a backup')}")
    expect(typed.returncode == 0, typed.stderr)
    here, in_pods = (re.findall(r"^[0-9a-f]{64}", text, re.MULTILINE) for text in (typed.stdout, typed.stderr))
    expect(len(here) == 3 and here == in_pods, f"the checksums differ: {typed.stdout}{typed.stderr}")


def lose_all_volumes() -> None:
    shell("helm uninstall nsq --wait; kubectl delete pod --all --force; kubectl delete pvc --all")
    shell(f"helm install nsq {chart.CHART} --wait")


def restore_and_deliver_the_backlog() -> None:
    shell(f"cd {FOLDER}; {commands_under('Restoring a backup')}")
    with consuming():
        pods.wait_until_well(THREE)
        report(ledger, CHANNELS)


if __name__ == "__main__":
    try:
        steps = [chart.install, back_up_a_backlog, lose_all_volumes, restore_and_deliver_the_backlog]
        play(steps, f"{pods.DIAGNOSIS}; kubectl exec nsq-nsqd-0 -- /grapevine status")
    finally:
        ledger.write(LOGS / "ledger.txt")
