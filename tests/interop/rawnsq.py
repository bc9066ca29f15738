"""Raw sockets: nsqlookupd's V1 protocol, nsqd's V2 protocol, and a recording proxy."""

import json
import socket
import struct
import threading
import time

from cluster import HOST, PORTS, addr


def _connect(address, timeout=5.0):
    host, port = address.rsplit(":", 1)
    s = socket.create_connection((host, int(port)), timeout=timeout)
    s.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return s


class _Raw:
    def __init__(self, address, magic, timeout=5.0):
        self.s = _connect(address, timeout)
        if magic:
            self.s.sendall(magic)

    def send(self, data):
        self.s.sendall(data)

    def exactly(self, n):
        out = b""
        while len(out) < n:
            d = self.s.recv(n - len(out))
            if not d:
                raise EOFError(f"closed after {len(out)} of {n} bytes")
            out += d
        return out

    def closed_by_server(self, timeout=5.0):
        """True when the server closes (or resets) without sending anything more."""
        self.s.settimeout(timeout)
        try:
            return self.s.recv(1) == b""
        except ConnectionError:
            return True
        except TimeoutError:
            return False

    def close(self):
        self.s.close()

    def __enter__(self):
        return self

    def __exit__(self, *exc):
        self.close()


class LookupV1(_Raw):
    """A producer that speaks nsqlookupd's TCP protocol."""

    def __init__(self, address, magic=b"  V1", timeout=5.0):
        super().__init__(address, magic, timeout)

    def response(self):
        n = struct.unpack(">i", self.exactly(4))[0]
        return self.exactly(n)

    def command(self, line):
        self.send((line if isinstance(line, bytes) else line.encode()) + b"\n")
        return self.response()

    def identify_raw(self, body):
        self.send(b"IDENTIFY\n" + struct.pack(">i", len(body)) + body)
        return self.response()

    def identify(self, tcp_port, http_port, broadcast_address=HOST, version="1.3.0", **more):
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


class V2(_Raw):
    """A bare nsqd connection."""

    def __init__(self, address, timeout=10.0):
        super().__init__(address, b"  V2", timeout)

    def frame(self):
        n = struct.unpack(">i", self.exactly(4))[0]
        data = self.exactly(n)
        return struct.unpack(">i", data[:4])[0], data[4:]

    def response(self):
        """The next frame that is neither a heartbeat (answered) nor a message."""
        while True:
            kind, data = self.frame()
            if (kind, data) == (0, b"_heartbeat_"):
                self.send(b"NOP\n")
            elif kind != 2:
                return kind, data

    def message(self):
        while True:
            kind, data = self.frame()
            if (kind, data) == (0, b"_heartbeat_"):
                self.send(b"NOP\n")
            elif kind == 2:
                return {
                    "ts": struct.unpack(">q", data[:8])[0],
                    "attempts": struct.unpack(">H", data[8:10])[0],
                    "id": data[10:26].decode(),
                    "body": data[26:],
                }

    def line(self, text):
        self.send(text.encode() + b"\n")

    def body(self, text, body):
        self.send(text.encode() + b"\n" + struct.pack(">i", len(body)) + body)

    def pub(self, topic, body):
        self.body(f"PUB {topic}", body)
        return self.response()

    def sub(self, topic, channel, rdy=1):
        self.line(f"SUB {topic} {channel}")
        r = self.response()
        assert r == (0, b"OK"), r
        if rdy:
            self.line(f"RDY {rdy}")


# --------------------------------------------------------------------------- recording proxy

_WITH_BODY = (b"IDENTIFY", b"AUTH", b"PUB", b"MPUB", b"DPUB")


class _Pair:
    def __init__(self):
        self.up, self.down = [], []  # [(time, bytes)]


class Tap:
    """A TCP proxy in front of one node that records a plain-text V2 conversation."""

    def __init__(self, target):
        self.target, self.port = target, PORTS.take()
        self.address = addr(self.port)
        self.pairs, self._socks = [], []
        self._l = socket.create_server((HOST, self.port))
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self):
        while True:
            try:
                c, _ = self._l.accept()
                s = _connect(self.target)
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
        PORTS.give(self.port)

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
