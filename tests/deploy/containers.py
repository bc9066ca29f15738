"""The release's image and the Dockerfile's on Docker and Podman, and both compose files."""

import time
from pathlib import Path

import clients
from clients import GATEWAY
from deliveries import expect_progress, report
from harness.ledger import Ledger
from harness.wire import get_json, request
from steps import LOGS, expect, play, shell, wait_for

RELEASED, BUILT = "grapevine:released", "grapevine:built"
COMPOSE = "docker-compose -f deploy/compose.yaml"
NODES = ["node1", "node2", "node3"]
BALANCER_TCP, BALANCER_HTTP = ("127.0.0.1", 4155), ("127.0.0.1", 4156)

# Podman's own cgroups and network need more than the rig has.
ENGINES = {"docker": "--network=host", "podman": "--network=host --cgroups=disabled"}
USERS = ["", "--cap-drop=ALL --read-only", "--user=65532 --cap-drop=ALL --read-only", "--user=12345:12345"]

CHANNELS = [GATEWAY]
ledger = Ledger()


def load_the_image_of_a_release() -> None:
    for engine in ENGINES:
        name = shell(f"{engine} load -q -i $RIG/grapevine.oci.tar").split()[-1]
        shell(f"{engine} tag {name} {RELEASED}")


def build_the_last_stage_of_the_dockerfile() -> None:
    """The first stage needs a registry, so its result is put in its place."""
    last_stage = Path("deploy/Dockerfile").read_text().partition("\nFROM scratch\n")[2]
    context = Path("/run/context")
    context.mkdir()
    (context / "Dockerfile").write_text(f"FROM scratch AS build\nADD image-root.tar /image\nFROM scratch\n{last_stage}")
    shell(f"cp $RIG/image-root.tar {context}")
    shell(f"DOCKER_BUILDKIT=0 docker build -t {BUILT}-classic {context}")
    shell(f"DOCKER_BUILDKIT=1 docker build -t {BUILT} {context}")
    shell(f"docker save {BUILT} | podman load -q")


def compare_the_images() -> None:
    def describe(image: str) -> str:
        settings = "{{.Config.Cmd}} {{.Config.Env}} {{.Config.User}} {{.Config.WorkingDir}} {{.Config.Volumes}}"
        container = shell(f"docker create {image}")
        files = shell(f"docker export {container} | tar -tv | awk '{{$4 = $5 = \"\"; print}}' | sort -k4")
        return shell(f"docker inspect -f '{settings} {{{{.Config.ExposedPorts}}}}' {image}") + "\n" + files

    released = set(describe(RELEASED).splitlines())
    for image in BUILT, f"{BUILT}-classic":
        differences = released ^ set(describe(image).splitlines())
        expect(not differences, f"{image} differs from the release's image: {sorted(differences)}")


def expect_a_message_to_survive_a_restart(engine: str, image: str, flags: str) -> None:
    http = ("127.0.0.1", 4151)
    shell(f"{engine} run -d --name=node {ENGINES[engine]} {flags} -v data:/data {image}")
    try:
        wait_for(f"`{engine} run {flags} {image}` works", lambda: request(http, "POST", "/pub?topic=t", b"x"))
        shell(f"{engine} stop node")
        expect(shell(f"{engine} inspect -f '{{{{.State.ExitCode}}}}' node") == "0", "SIGTERM does not end it with 0")
        shell(f"{engine} start node")
        wait_for("the message is back", lambda: get_json(http, "/stats?format=json")["topics"][0]["depth"] == 1)
    finally:
        shell(f"{engine} logs node &>>$LOGS/nodes.log; {engine} rm -f node; {engine} volume rm data")


def run_each_image_as_each_user() -> None:
    for engine in ENGINES:
        for image in RELEASED, BUILT:
            for flags in USERS:
                expect_a_message_to_survive_a_restart(engine, image, flags)


def replace_the_compose_file_of_nsq() -> None:
    compose = f"GRAPEVINE_IMAGE={RELEASED} docker-compose -f deploy/compose.nsq.yaml"
    shell(f"{compose} up -d")
    http = ("127.0.0.1", int(shell(f"{compose} port nsqd 4151").rpartition(":")[2]))
    admin = ("127.0.0.1", int(shell(f"{compose} port nsqadmin 4171").rpartition(":")[2]))
    wait_for("nsqd takes a message", lambda: request(http, "POST", "/pub?topic=greetings", b"hello"))
    wait_for("nsqadmin shows it", lambda: get_json(admin, "/api/topics/greetings")["depth"] == 1)
    shell(f"{compose} down --volumes")


def wait_until_well() -> None:
    wait_for("all is well", lambda: "3 nodes, all well" in shell(f"{COMPOSE} exec node1 /grapevine status"))


def start_three_nodes_behind_haproxy() -> None:
    command = '["/haproxy", "-f", "/usr/local/etc/haproxy/haproxy.cfg", "-n", "1000"]'
    shell(f"docker import -c 'CMD {command}' $RIG/haproxy-root.tar haproxy:lts-alpine")
    for node in NODES:
        shell(f"docker tag {BUILT} grapevine-{node}")
    shell(f"{COMPOSE} up -d --no-build")
    wait_until_well()
    clients.create_channels(("127.0.0.1", 4151), CHANNELS)


def restart_each_node_under_load() -> None:
    with clients.running(*clients.publishers(BALANCER_TCP, ledger), clients.gateway_consumer(BALANCER_TCP, ledger)):
        for node in NODES:
            expect_progress(ledger)
            shell(f"{COMPOSE} restart {node}")
            wait_until_well()
        report(ledger, CHANNELS)


def freeze_a_node() -> None:
    def are_all_answered() -> bool:
        began = time.monotonic()
        for _ in range(2 * len(NODES)):
            request(BALANCER_HTTP, "GET", "/topics")
        return time.monotonic() - began < 2

    shell("docker kill --signal=STOP grapevine-node3-1")
    # A request that goes to the frozen node takes 8 s to fail, so only the second round can pass.
    wait_for("HAProxy leaves the node out", are_all_answered, seconds=10)
    with clients.running(*clients.publishers(BALANCER_TCP, ledger), clients.gateway_consumer(BALANCER_TCP, ledger)):
        expect_progress(ledger)
        shell("docker kill --signal=CONT grapevine-node3-1")
        wait_until_well()
        report(ledger, CHANNELS)


if __name__ == "__main__":
    steps = [
        load_the_image_of_a_release,
        build_the_last_stage_of_the_dockerfile,
        compare_the_images,
        run_each_image_as_each_user,
        replace_the_compose_file_of_nsq,
        start_three_nodes_behind_haproxy,
        restart_each_node_under_load,
        freeze_a_node,
    ]
    try:
        play(steps, f"docker ps -a; tail -n 10 $LOGS/nodes.log; {COMPOSE} logs --tail=20")
    finally:
        ledger.write(LOGS / "ledger.txt")
