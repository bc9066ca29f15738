"""The sections that have a command of their own: tests, examples and the simulator."""

import os
import re
import subprocess
import tempfile
from pathlib import Path

from harness.failures import Failure
from loads import Results
from settings import Settings
from tables import medians, number, print_head, print_row

ROOT = Path(__file__).resolve().parents[2]

MS_OF_UNIT = {"ns": 1e-6, "µs": 1e-3, "ms": 1.0, "s": 1e3}

# A duration as Rust prints it.
DURATION = r"([\d.]+)(ns|µs|ms|s)"

PAGES = {
    "/": "topics",
    "/topics/t0500": "a topic",
    "/topics/t0500/c": "a channel with 1,000 consumers",
    "/nodes": "nodes",
    "/nodes/NODE": "a node",
    "/cluster": "cluster",
    "/counter": "counter",
    "/lookup": "lookup",
}


def cargo(words: list[str], variables: dict[str, str] | None = None) -> subprocess.CompletedProcess[str]:
    environment = os.environ | (variables or {})
    done = subprocess.run(["cargo", *words], cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise Failure(f"cargo {' '.join(words)}:\n{done.stdout[-2000:]}{done.stderr[-2000:]}")
    return done


def run_test(name: str, variables: dict[str, str]) -> str:
    """The output of a test. The test is a debug build; `variables` name the program that it measures."""
    done = cargo(["test", "--test", "it", name, "--", "--include-ignored", "--nocapture"], variables)
    return done.stdout + done.stderr


def import_once(settings: Settings) -> Results:
    output = run_test("a_million_messages", {"GRAPEVINE_TEST_SERVER": f"{settings.grapevine.path} nsqd"})
    found = re.search(rf"{DURATION} from start to /ping, VmHWM (\d+) kB", output)
    if not found:
        raise Failure(f"the test printed no result:\n{output[-2000:]}")
    return {"seconds": float(found[1]) * MS_OF_UNIT[found[2]] / 1000, "peak_mb": int(found[3]) * 1024 / 1e6}


def import_files(settings: Settings) -> None:
    results = medians([import_once(settings) for _ in range(settings.rounds)])
    print_head("Import", "1,000,000 messages")
    print_row("seconds from startup until `/ping` answers", number(results["seconds"]))
    print_row("peak memory until then, MB", number(results["peak_mb"]))


def admin(settings: Settings) -> None:
    output = run_test("a_hundred_nodes", {"GRAPEVINE_TEST_ADMIN": str(settings.grapevine.path)})
    print_head("Page", "All nodes answer", "Ten nodes hang", "CPU of nsqadmin")
    for path, label in PAGES.items():
        pattern = re.escape(path).replace("NODE", r"\S+")
        found = re.findall(rf"^{pattern} +{DURATION} +CPU {DURATION}$", output, re.MULTILINE)
        if len(found) != 2:
            raise Failure(f"the test did not print {path} twice:\n{output[-2000:]}")
        answered, hanging = (f"{float(time) * MS_OF_UNIT[unit]:,.0f} ms" for time, unit, _, _ in found)
        _, _, cpu, cpu_unit = found[0]
        cpu_ms = float(cpu) * MS_OF_UNIT[cpu_unit]
        print_row(label, answered, hanging, f"{cpu_ms:.0f} ms" if cpu_ms else "under 10 ms")


def print_verbatim(text: str) -> None:
    print(f"\n```text\n{text.rstrip()}\n```", flush=True)


def parts(_: Settings) -> None:
    for package, example in (("grapevine-storage", "figures"), ("grapevine-gossip", "encryption")):
        print_verbatim(cargo(["run", "--release", "-p", package, "--example", example]).stdout)


def simulate(settings: Settings, words: list[str]) -> str:
    """The output of the simulator, also if a result misses its target."""
    # A run that breaks a rule leaves files in the working directory.
    with tempfile.TemporaryDirectory() as folder:
        command = [str(settings.grapevine.path), "simulate", *words]
        done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    if not done.stdout:
        raise Failure(f"{' '.join(command)}: {done.stderr.strip()}")
    return done.stdout


def print_as_markdown(text: str) -> None:
    """The simulator draws a table with three rules, and has at least two spaces between its cells."""
    _, head, body, after = re.split(r"^─+\n", text, maxsplit=3, flags=re.MULTILINE)
    rows = [re.split(r" {2,}", line.strip()) for line in body.splitlines()]
    titles = ["Metric", *re.split(r" {2,}", head.strip())]
    width = max(len(cells) for cells in [titles, *rows])
    print_head(*titles, *[""] * (width - len(titles)))
    for cells in rows:
        print_row(*cells, *[""] * (width - len(cells)))
    print(f"\n{after.strip()}", flush=True)


def simulator(settings: Settings) -> None:
    time = f"{round(settings.seconds * 5000)}ms"
    print_as_markdown(simulate(settings, ["bench", "--only", "five,hundred", "--time", time]))


def gossip(settings: Settings) -> None:
    sizes = ["--nodes", "10,100,1000"] if settings.is_full_size() else ["--nodes", "10", "--runs", "1"]
    print_as_markdown(simulate(settings, ["report", *sizes]))
