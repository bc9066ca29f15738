"""Records all IPv4 packets of this network namespace."""

import socket
import struct
import threading

from harness.failures import Failure
from harness.waiting import PATIENCE

# From Linux's headers. With ETH_P_IP, each packet of loopback is seen once.
ETH_P_IP, SO_RCVBUFFORCE, SOL_PACKET, PACKET_STATISTICS = 0x0800, 33, 263, 6

END = b"the capture ends here"


class Capture:
    def __init__(self) -> None:
        self.socket = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(ETH_P_IP))
        # It holds a whole run, so that a busy machine drops nothing.
        self.socket.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 256 << 20)
        self.packets: list[bytes] = []
        self.thread = threading.Thread(target=self.record, daemon=True)
        self.thread.start()

    def record(self) -> None:
        while not (packet := self.socket.recv(1 << 17)).endswith(END):
            self.packets.append(packet)

    def finish(self) -> list[bytes]:
        with socket.socket(type=socket.SOCK_DGRAM) as last:
            last.sendto(END, ("127.0.0.1", 9))
        self.thread.join(PATIENCE)
        _, dropped = struct.unpack("II", self.socket.getsockopt(SOL_PACKET, PACKET_STATISTICS, 8))
        if dropped or self.thread.is_alive():
            raise Failure(f"the capture is incomplete: {dropped} packets were dropped")
        return self.packets
