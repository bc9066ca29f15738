"""A network that only this process and its children have, with machines that can be cut off."""

import ctypes
import itertools
import os
import subprocess
from pathlib import Path

CLONE_NEWNET, CLONE_NEWUSER = 0x4000_0000, 0x1000_0000

# Machines have addresses that begin like this. The first address is that of the browser.
SUBNET = "10.77.0."
OWN_ADDRESS = f"{SUBNET}1"
GOSSIP_PORT = 4162

_numbers = itertools.count(11)


def enter():
    """Moves this process into a new network. Linux allows that only before a second thread starts."""
    maps = {"setgroups": "deny", "uid_map": f"0 {os.geteuid()} 1", "gid_map": f"0 {os.getegid()} 1"}
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWUSER | CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "these tests need user and network namespaces")
    for name, text in maps.items():
        Path("/proc/self", name).write_text(text)
    _tell(["ip", "-batch", "-"], "link set lo up", "link add name switch up type bridge",
          f"address add {OWN_ADDRESS}/24 dev switch")


def _tell(command, *lines):
    subprocess.run(command, input="\n".join(lines) + "\n", text=True, check=True)


class Machine:
    """A network namespace on the switch. `wrap` is a command that starts another one in it."""

    def __init__(self):
        number = next(_numbers)
        self.address = f"{SUBNET}{number}"
        # The namespace lives until this process reads the end of its input.
        self._holder = subprocess.Popen(["unshare", "--net", "sh", "-c", "echo && read end"],
                                        stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self._holder.stdout.readline()
        self.wrap = ("nsenter", f"--net=/proc/{self._holder.pid}/ns/net")
        _tell(["ip", "-batch", "-"],
              f"link add name port{number} up master switch type veth peer name eth0 netns {self._holder.pid}")
        _tell([*self.wrap, "ip", "-batch", "-"], "link set lo up", f"address add {self.address}/24 dev eth0",
              "link set eth0 up")

    def ignore(self, others, only_gossip=False):
        """Drops the packets that come from `others`. These get no error."""
        senders = ", ".join(other.address for other in others)
        ports = [f"th {port} {GOSSIP_PORT}" for port in ("sport", "dport")] if only_gossip else [""]
        _tell([*self.wrap, "nft", "-f", "-"], "add table ip cut",
              "add chain ip cut arrivals { type filter hook input priority 0; }",
              *(f"add rule ip cut arrivals ip saddr {{ {senders} }} {port} drop" for port in ports))

    def listen(self):
        """Ends `ignore`."""
        _tell([*self.wrap, "nft", "-f", "-"], "delete table ip cut")

    def close(self):
        self._holder.communicate()
