"""Each package in a web application, installed as its README says. `hosts/` has the applications."""

import os
import socket
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path

from application import expect
from harness.waiting import PATIENCE, wait_for
from harness.wire import Address, request
from proxy import accepts
from stage import Stage, gateway_of

CUSTOMERS = 4


def start(stage: Stage, role: str, gateways: list[str], port: int) -> tuple[subprocess.Popen[bytes], Path]:
    """Starts the application as `web` or as `worker`. A worker prints each job into the file."""
    folder = stage.shared.installed / "hosts" / stage.language
    gunicorn = ["bin/gunicorn", "--preload", "--workers=2", "--threads=2", f"--bind=127.0.0.1:{port}", "shop"]
    commands = {
        "python": gunicorn if role == "web" else ["bin/python", "shop.py"],
        "node": ["node", "shop.js", role],
        "go": ["./shop", role],
    }
    env = {"PATH": os.environ["PATH"], "GATEWAYS": ",".join(gateways), "PORT": str(port)}
    output = stage.shared.folder / f"{stage.name}-{role}.out"
    with output.open("w") as printed, output.with_suffix(".log").open("w") as log:
        process = subprocess.Popen(commands[stage.language], cwd=folder, env=env, stdout=printed, stderr=log)
    stage.callback(process.wait)
    stage.callback(process.terminate)
    return process, output


def a_web_application_outlasts_a_rolling_restart(stage: Stage) -> None:
    first = stage.start_node("127.0.0.1")
    nodes = [first, *(stage.start_node("127.0.0.1", f"-gossip-seed-address={first.gossip}") for _ in range(2))]
    wait_for("the nodes have met", lambda: None if all(len(node.producers()) == 3 for node in nodes) else "not yet")
    first.tell("POST", "/cluster/create?topic=orders&channel=ship")
    with socket.create_server(("127.0.0.1", 0)) as unused:
        site: Address = unused.getsockname()
    gateways = [gateway_of(node) for node in nodes]
    start(stage, "web", gateways, site[1])
    worker, shipped = start(stage, "worker", gateways, 0)
    wait_for("the application listens", lambda: None if accepts(site) else "not yet")

    numbers = count()
    ordered: list[str] = []
    is_over = threading.Event()

    def keep_ordering() -> None:
        while not is_over.wait(0.05):
            order = str(next(numbers))
            request(site, "POST", f"/order?number={order}", timeout=PATIENCE)
            ordered.append(order)

    def wait_for_orders() -> None:
        wanted = len(ordered) + 20
        wait_for("orders are taken", lambda: None if len(ordered) >= wanted else str(customers))

    with ThreadPoolExecutor(CUSTOMERS) as pool:
        customers = [pool.submit(keep_ordering) for _ in range(CUSTOMERS)]
        try:
            for node in nodes:
                wait_for_orders()
                node.stop()
                wait_for_orders()
                node.start()
        finally:
            is_over.set()
    expect([customer.exception() for customer in customers], [None] * CUSTOMERS, "the failures")

    def unshipped() -> str | None:
        missing = set(ordered) - set(shipped.read_text().split())
        return str(missing) if missing else None

    wait_for("each order is shipped", unshipped)
    worker.terminate()
    expect(worker.wait(PATIENCE), 0, "the worker's exit code")


CASES = [a_web_application_outlasts_a_rolling_restart]
