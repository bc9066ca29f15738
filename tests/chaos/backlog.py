"""The part of `long-jobs` in which a worker starts beside a backlog, so that all its places are full."""

import json
import threading
import time
from collections import Counter
from pathlib import Path

from harness.process import Process
from installation import HOSTS, PORTS, ROOT
from programs import MailService

JOBS, JOB_SECONDS = 400, 30
# The first jobs take up to so much longer, so that the places do not all become free at once. They stay below two
# thirds of `stop_wait`.
STAGGER_SECONDS = 8
# Of the time of all places, from the first job until the last node is back.
LEAST_BUSY_SHARE = 0.9

# The certificate has only the names of the nodes, so the balancer takes other ports of n1.
BALANCER_PORTS = {"gateway-tcp": 5155, "gateway-http": 5156}
BALANCER = f"n1:{BALANCER_PORTS['gateway-tcp']}"


def balancer(folder: Path) -> Process:
    """HAProxy with deploy/haproxy.cfg, changed as docs/gateway.md says for names in /etc/hosts."""
    config = (ROOT / "deploy/haproxy.cfg").read_text()
    config = config.replace(" resolvers system\n", "\n").replace("resolvers system\n    parse-resolv-conf\n", "")
    for name in HOSTS:
        config = config.replace(f" node{name[1:]}:", f" {name}:")
    for kind, port in BALANCER_PORTS.items():
        config = config.replace(f"bind :{PORTS[kind]}", f"bind {HOSTS['n1']}:{port}")
    file = folder / "haproxy.cfg"
    # Without a limit, HAProxy reserves memory for as many connections as it may open files.
    file.write_text(f"global\n    maxconn 200\n{config}")
    process = Process("haproxy", ["haproxy", "-db", "-f", file], folder / "haproxy.log")
    process.environment = {"CHECK_CA_FILE": f"{folder}/ca.pem"}
    return process


class Backlog(MailService):
    """A topic with one worker, and the service that this worker calls."""

    def __init__(self, example: str, gateways: str) -> None:
        super().__init__()
        self.example = example
        self.gateways = gateways
        self.topic = f"backlog-{example}" + ("-haproxy" if gateways == BALANCER else "")
        self.concurrency = 1 if example == "http" else 12
        self.starts: Counter[str] = Counter()
        self.running = 0
        self.most_running = 0
        # When each long job began and ended.
        self.periods: list[tuple[float, float]] = []
        # From then on jobs take no time, or the run would last 17 minutes.
        self.hurried_at: float | None = None
        self.lock = threading.Lock()

    def bodies(self) -> bytes:
        return "\n".join(json.dumps({"id": f"job-{number}"}) for number in range(JOBS)).encode()

    def treat(self, job: str) -> tuple[int, str]:
        seconds = 0.0
        with self.lock:
            if self.hurried_at is None:
                seconds = JOB_SECONDS
                if len(self.periods) < self.concurrency:
                    seconds += STAGGER_SECONDS * len(self.periods) / self.concurrency
                self.periods.append((time.monotonic(), time.monotonic() + seconds))
            self.starts[job] += 1
            self.running += 1
            self.most_running = max(self.most_running, self.running)
        time.sleep(seconds)
        with self.lock:
            self.running -= 1
        return 200, "sent"

    def hurry(self) -> None:
        self.hurried_at = time.monotonic()

    def busy_share(self) -> float:
        if not self.periods or self.hurried_at is None:
            return 0
        until = self.hurried_at
        busy = sum(min(end, until) - start for start, end in self.periods)
        return busy / ((until - self.periods[0][0]) * self.concurrency)

    def summary(self) -> str:
        return f"{len(self.periods)} long jobs, {self.most_running} at once; places were {self.busy_share():.0%} busy"

    def failures(self) -> list[str]:
        failures = []
        if len(self.starts) < JOBS:
            failures.append(f"{JOBS - len(self.starts)} jobs were lost")
        if repeated := [job for job, count in self.starts.items() if count > 1]:
            failures.append(f"{len(repeated)} jobs started twice, such as {repeated[0]}")
        if self.most_running != self.concurrency:
            failures.append(f"up to {self.most_running} jobs ran at once, instead of {self.concurrency}")
        if self.busy_share() < LEAST_BUSY_SHARE:
            failures.append(f"the places were only {self.busy_share():.0%} busy")
        return failures
