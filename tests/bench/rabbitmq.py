"""Starts three nodes of RabbitMQ on loopback, without touching an installed one."""

import secrets
import tempfile
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from servers import HOST, free_address, is_listening, port_of, running_process


def start_rabbitmq(stack: ExitStack, program: Path) -> list[tuple[int, str]]:
    """The process id of each node, and its address for clients."""
    data = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    # Erlang would otherwise start a port mapper that stays.
    mapper = free_address()
    epmd = stack.enter_context(running_process(["epmd", "-address", HOST, "-port", str(port_of(mapper))]))
    epmd.wait_until("epmd listens", partial(is_listening, mapper))
    erlang = [
        f"-setcookie {secrets.token_hex(8)} -start_epmd false -kernel inet_dist_use_interface {{127,0,0,1}}",
        # Threads must not spin while they wait, because all servers share the cores.
        "+sbwt none +sbwtdcpu none +sbwtdio none",
    ]
    members = [f"cluster_formation.classic_config.nodes.{index + 1} = n{index}@localhost" for index in range(3)]
    (data / "plugins").write_text("[].\n")
    nodes = []
    for index in range(3):
        address = free_address()
        config = data / f"{index}.conf"
        lines = [f"listeners.tcp.1 = {address}", "cluster_formation.peer_discovery_backend = classic_config", *members]
        config.write_text("\n".join(lines) + "\n")
        pid_file = data / f"{index}.pid"
        variables = [
            f"HOME={data}",
            f"ERL_EPMD_PORT={port_of(mapper)}",
            f"RABBITMQ_NODENAME=n{index}@localhost",
            f"RABBITMQ_DIST_PORT={port_of(free_address())}",
            f"RABBITMQ_CONFIG_FILE={config}",
            f"RABBITMQ_CONF_ENV_FILE={data}/none",
            f"RABBITMQ_ENABLED_PLUGINS_FILE={data}/plugins",
            f"RABBITMQ_MNESIA_BASE={data}/{index}",
            f"RABBITMQ_LOG_BASE={data}",
            f"RABBITMQ_PID_FILE={pid_file}",
            f"RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS={' '.join(erlang)}",
            # With this, the script replaces itself with the server, which is then our own child.
            "RUNNING_UNDER_SYSTEMD=true",
        ]
        node = stack.enter_context(running_process(["env", *variables, program]))
        node.wait_until("RabbitMQ listens", partial(is_listening, address))
        nodes.append((int(pid_file.read_text()), address))
    return nodes
