"""Network namespaces that stand for machines. This process is their router, so it can partition them silently."""

import ctypes
import os
import subprocess
from collections.abc import Sequence
from pathlib import Path

CLONE_NEWNS, CLONE_NEWUSER, CLONE_NEWNET = 0x0002_0000, 0x1000_0000, 0x4000_0000

# The addresses of all machines begin like this.
SUBNET = "10.78."

# All machines see this process at one address, as they would a real client.
OWN_ADDRESS = f"{SUBNET}255.1"


def enter_own_namespaces() -> None:
    """Gives this process a network and mounts that end with it. That needs root."""
    _unshare(CLONE_NEWNS | CLONE_NEWNET, "root")
    subprocess.run(["mount", "--make-rprivate", "/"], check=True)
    _become_router()


def enter_own_network() -> None:
    """Gives this process a network that ends with it. That needs no root, but the process cannot mount disks then."""
    _unshare_as_user(CLONE_NEWNET)
    _become_router()


def enter_own_loopback() -> None:
    """Gives this process a network with only loopback, and mounts that can replace files. That needs no root."""
    _unshare_as_user(CLONE_NEWNET | CLONE_NEWNS)
    subprocess.run(["mount", "--make-rprivate", "/"], check=True)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)


def _unshare_as_user(namespaces: int) -> None:
    maps = {"setgroups": "deny", "uid_map": f"0 {os.geteuid()} 1", "gid_map": f"0 {os.getegid()} 1"}
    _unshare(CLONE_NEWUSER | namespaces, "user and network namespaces")
    for name, text in maps.items():
        Path("/proc/self", name).write_text(text)


def _unshare(namespaces: int, needs: str) -> None:
    """Linux allows this only before a second thread starts."""
    if ctypes.CDLL(None, use_errno=True).unshare(namespaces) != 0:
        raise OSError(ctypes.get_errno(), f"cannot create namespaces; this test needs {needs}")


def _become_router() -> None:
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
    run_script(["ip", "-batch", "-"], "link set lo up", f"address add {OWN_ADDRESS}/32 dev lo")
    run_script(["nft", "-f", "-"], "add table ip router", _add_chain("cut"))


def run_script(command: Sequence[str], *lines: str) -> None:
    subprocess.run(command, input="\n".join(lines) + "\n", text=True, check=True)


class Machine:
    """`prefix` is a command that runs another one on this machine."""

    def __init__(self, number: int) -> None:
        self.address = f"{SUBNET}{number}.2"
        self.link = f"port{number}"
        router = f"{SUBNET}{number}.1"
        # The namespace lives until this process reads the end of its input. Ctrl-C must not end it before `close`.
        self.holder = subprocess.Popen(
            ["unshare", "--net", "sh", "-c", "echo && read end"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            start_new_session=True,
        )
        assert self.holder.stdout is not None
        self.holder.stdout.readline()
        self.prefix = ["nsenter", f"--net=/proc/{self.holder.pid}/ns/net"]
        run_script(
            ["ip", "-batch", "-"],
            f"link add name {self.link} up type veth peer name eth0 netns {self.holder.pid}",
            f"address add {router}/24 dev {self.link}",
            f"route add {self.address}/32 dev {self.link} src {OWN_ADDRESS}",
        )
        run_script(
            [*self.prefix, "ip", "-batch", "-"],
            "link set lo up",
            "link set eth0 up",
            f"address add {self.address}/24 dev eth0",
            f"route add default via {router}",
        )

    def close(self) -> None:
        # Linux frees a namespace some time later, and the next machine needs the link's name now.
        run_script(["ip", "-batch", "-"], f"link delete {self.link}")
        self.holder.communicate()


def partition(addresses: Sequence[str], only_port: int | None = None, chain: str = "cut") -> None:
    """Drops the packets between these machines and the others. This process still reaches all of them.

    Tests that share a network each name a `chain` of their own, so that none heals the partition of another.
    """
    group = f"{{ {', '.join(addresses)} }}"
    directions = [f"ip saddr {group} ip daddr != {group}", f"ip saddr != {group} ip daddr {group}"]
    ports = [""] if only_port is None else [f"th sport {only_port}", f"th dport {only_port}"]
    rules = [f"add rule ip router {chain} {direction} {port} drop" for direction in directions for port in ports]
    run_script(["nft", "-f", "-"], _add_chain(chain), *rules)


def _add_chain(name: str) -> str:
    return f"add chain ip router {name} {{ type filter hook forward priority 0; }}"


def heal(chain: str = "cut") -> None:
    run_script(["nft", "-f", "-"], f"flush chain ip router {chain}")
