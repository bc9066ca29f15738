"""Network namespaces that stand for machines. This process is their router, so it can partition them silently."""

import ctypes
import subprocess
from collections.abc import Sequence
from pathlib import Path

CLONE_NEWNS, CLONE_NEWNET = 0x0002_0000, 0x4000_0000


def enter_own_namespaces() -> None:
    """Gives this process a network and mounts that end with it. Linux allows that only before a second thread."""
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNS | CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "cannot create namespaces; this test needs root")
    subprocess.run(["mount", "--make-rprivate", "/"], check=True)
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
    run_script(["ip", "-batch", "-"], "link set lo up")
    run_script(
        ["nft", "-f", "-"], "add table ip router", "add chain ip router cut { type filter hook forward priority 0; }"
    )


def run_script(command: Sequence[str], *lines: str) -> None:
    subprocess.run(command, input="\n".join(lines) + "\n", text=True, check=True)


class Machine:
    """`prefix` is a command that runs another one on this machine."""

    def __init__(self, number: int) -> None:
        self.address = f"10.78.{number}.2"
        self.link = f"port{number}"
        router = f"10.78.{number}.1"
        # The namespace lives until this process reads the end of its input.
        self.holder = subprocess.Popen(
            ["unshare", "--net", "sh", "-c", "echo && read end"], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        assert self.holder.stdout is not None
        self.holder.stdout.readline()
        self.prefix = ["nsenter", f"--net=/proc/{self.holder.pid}/ns/net"]
        run_script(
            ["ip", "-batch", "-"],
            f"link add name {self.link} up type veth peer name eth0 netns {self.holder.pid}",
            f"address add {router}/24 dev {self.link}",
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


def partition(addresses: Sequence[str]) -> None:
    """Drops all packets between these machines and the others. This process still reaches all of them."""
    group = f"{{ {', '.join(addresses)} }}"
    run_script(
        ["nft", "-f", "-"],
        f"add rule ip router cut ip saddr {group} ip daddr != {group} drop",
        f"add rule ip router cut ip saddr != {group} ip daddr {group} drop",
    )


def heal() -> None:
    run_script(["nft", "-f", "-"], "flush chain ip router cut")
