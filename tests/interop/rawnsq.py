"""What the harness's wire client lacks: nsqlookupd's V1 protocol, and a recording proxy."""

import json
import socket
import struct
import threading
import time

from cluster import addr
from harness import LOOPBACK, PORTS, Conn


class LookupV1(Conn):
    """A producer that speaks nsqlookupd's TCP protocol."""

    def __init__(self, address, magic=b"  V1"):
        host, port = address.rsplit(":", 1)
        super().__init__((host, int(port)), magic)

    def command(self, line, body=None):
        self.cmd(line, body=body)
        return self.read_sized()

    def identify_raw(self, body):
        return self.command("IDENTIFY", body)

    def identify(self, tcp_port, http_port, broadcast_address=LOOPBACK, version="1.3.0", **more):
        body = {
            "broadcast_address": broadcast_address,
            "tcp_port": tcp_port,
            "http_port": http_port,
            "version": version,
            "hostname": "raw-host",
            **more,
        }
        return self.identify_raw(json.dumps(body).encode())

    def register(self, topic, channel=None):
        r = self.command(f"REGISTER {topic} {channel}" if channel else f"REGISTER {topic}")
        assert r == b"OK", r

    def unregister(self, topic, channel=None):
        r = self.command(f"UNREGISTER {topic} {channel}" if channel else f"UNREGISTER {topic}")
        assert r == b"OK", r


# --------------------------------------------------------------------------- recording proxy

_WITH_BODY = (b"IDENTIFY", b"AUTH", b"PUB", b"MPUB", b"DPUB")


class _Pair:
    def __init__(self):
        self.up, self.down = [], []  # [(time, bytes)]


class Tap:
    """A TCP proxy in front of one node that records a plain-text V2 conversation."""

    def __init__(self, node):
        self.target, self.port = node.tcp_address, PORTS.get()
        self.address = addr(self.port)
        self.pairs, self._socks = [], []
        self._l = socket.create_server((LOOPBACK, self.port))
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self):
        while True:
            try:
                c, _ = self._l.accept()
                s = socket.create_connection(self.target, 5)
                s.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                s.settimeout(None)
            except OSError:
                return
            pair = _Pair()
            self.pairs.append(pair)
            self._socks += [c, s]
            for a, b, log in ((c, s, pair.up), (s, c, pair.down)):
                threading.Thread(target=self._pump, args=(a, b, log), daemon=True).start()

    @staticmethod
    def _pump(a, b, log):
        try:
            while True:
                d = a.recv(65536)
                if not d:
                    break
                log.append((time.monotonic(), d))
                b.sendall(d)
        except OSError:
            pass
        for s, how in ((b, socket.SHUT_WR), (a, socket.SHUT_RD)):
            try:
                s.shutdown(how)
            except OSError:
                pass

    def commands(self):
        """[(time, b'RDY 1')...] of all connections, in order of arrival; bodies are dropped."""
        out = []
        for pair in self.pairs:
            out += _commands(pair.up)
        return sorted(out)

    def frames(self):
        """[(time, type, data)] from the server."""
        out = []
        for pair in self.pairs:
            out += _frames(pair.down)
        return sorted(out, key=lambda f: f[0])

    def close(self):
        for s in [self._l] + self._socks:
            try:
                s.close()
            except OSError:
                pass
        PORTS.release(self.port)

    def __enter__(self):
        return self

    def __exit__(self, *exc):
        self.close()


class _Stream:
    def __init__(self, log):
        self.log = list(log)
        self.data = b"".join(d for _, d in self.log)
        self.pos = 0

    def when(self, pos):
        n = 0
        for t, d in self.log:
            n += len(d)
            if n >= pos:
                return t
        return self.log[-1][0]


def _commands(log):
    st, out = _Stream(log), []
    if len(st.data) < 4:
        return out
    st.pos = 4
    while True:
        nl = st.data.find(b"\n", st.pos)
        if nl < 0:
            return out
        line = st.data[st.pos : nl].rstrip(b"\r")
        st.pos = nl + 1
        if line.split(b" ")[0] in _WITH_BODY:
            if len(st.data) < st.pos + 4:
                return out
            st.pos += 4 + struct.unpack(">i", st.data[st.pos : st.pos + 4])[0]
        if st.pos > len(st.data):
            return out
        out.append((st.when(st.pos), line))


def _frames(log):
    st, out = _Stream(log), []
    while len(st.data) >= st.pos + 8:
        n, kind = struct.unpack(">ii", st.data[st.pos : st.pos + 8])
        if len(st.data) < st.pos + 4 + n:
            break
        out.append((st.when(st.pos + 4 + n), kind, st.data[st.pos + 8 : st.pos + 4 + n]))
        st.pos += 4 + n
    return out
