"""Harness of the conformance suite: server processes (Node) and raw clients (Conn, HTTP).

Standard library only.  The server under test comes from the environment:
  NSQD_CMD         command, e.g. "/path/nsqd" or "target/release/grapevine nsqd"
  NSQD_EXTRA_ARGS  more flags for every start; "{tmp}" becomes a scratch folder of
                   that start and "{port0}", "{port1}", ... free loopback ports
"""

import atexit
import collections
import ctypes
import fcntl
import http.client
import itertools
import json
import os
import re
import shlex
import shutil
import signal
import socket
import ssl
import struct
import subprocess
import tempfile
import threading
import time
import zlib
from urllib.parse import quote, urlencode

import snappy_lite

LOOPBACK = "127.0.0.1"
RESPONSE, ERROR, MESSAGE = 0, 1, 2
HEARTBEAT = b"_heartbeat_"
MAX_MSG = 1048576
MAX_BODY = 5242880

_names = itertools.count()


def unique(prefix="t"):
    """A topic or channel name that nobody else in this run uses."""
    return f"{prefix}-{os.getpid() % 100000}-{next(_names)}"


def wait_until(check, timeout=5.0, interval=0.02, what=None):
    """Poll until check() is true and return its value; AssertionError after the timeout."""
    end = time.monotonic() + timeout
    while True:
        value = check()
        if value:
            return value
        if time.monotonic() > end:
            raise AssertionError(f"not within {timeout:.1f} s: {what or check} (last value {value!r})")
        time.sleep(interval)


# ---------------------------------------------------------------- server processes


class Ports:
    """Loopback ports from 26000-26999, below the ephemeral range.

    A port is tried before use, and a lock file keeps other runs of the suite away from it.
    """

    def __init__(self):
        self.at = (os.getpid() * 41) % 1000
        self.mutex = threading.Lock()
        self.held = {}
        self.dir = os.path.join(tempfile.gettempdir(), f"nsqc-ports-{os.getuid()}")

    def get(self):
        os.makedirs(self.dir, exist_ok=True)
        with self.mutex:
            for _ in range(1000):
                self.at = (self.at + 1) % 1000
                port = 26000 + self.at
                if port not in self.held and self._take(port):
                    return port
        raise RuntimeError("no free port in 26000-26999")

    def _take(self, port):
        lock = open(os.path.join(self.dir, str(port)), "w")
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            # Gossip needs its port for UDP too.
            for kind in socket.SOCK_STREAM, socket.SOCK_DGRAM:
                with socket.socket(type=kind) as probe:
                    probe.bind((LOOPBACK, port))
        except OSError:
            lock.close()
            return False
        self.held[port] = lock
        return True

    def release(self, *ports):
        for port in ports:
            lock = self.held.pop(port, None)
            if lock:
                lock.close()


PORTS = Ports()
_live = set()
_libc = ctypes.CDLL(None, use_errno=True)


def _die_with_parent():
    try:
        _libc.prctl(1, signal.SIGKILL)  # PR_SET_PDEATHSIG
    except AttributeError:
        pass


@atexit.register
def kill_leftovers():
    """Kills, by pid, whatever this process started and has not reaped. Returns how many."""
    count = 0
    for proc in list(_live):
        if proc.poll() is None:
            proc.kill()
            proc.wait()
            count += 1
        _live.discard(proc)
    return count


def server_command():
    words = shlex.split(os.environ.get("NSQD_CMD", ""))
    if not words:
        raise RuntimeError("NSQD_CMD is not set: the command that starts the server under test")
    if os.sep in words[0]:
        words[0] = os.path.abspath(words[0])
    elif shutil.which(words[0]):
        words[0] = shutil.which(words[0])
    return words


COMMAND = server_command() if os.environ.get("NSQD_CMD") else None


def extra_args(tmp, ports):
    """NSQD_EXTRA_ARGS as words; ports remembers the numbers given to {port0}, {port1}, ..."""

    def port(match):
        if match.group(1) not in ports:
            ports[match.group(1)] = PORTS.get()
        return str(ports[match.group(1)])

    return [
        re.sub(r"\{port(\d+)\}", port, word.replace("{tmp}", tmp))
        for word in shlex.split(os.environ.get("NSQD_EXTRA_ARGS", ""))
    ]


def spawn(argv, log, stdin=subprocess.DEVNULL, stderr=subprocess.STDOUT, **options):
    """Starts a process that ends with this one at the latest.  The options are those of Popen."""
    proc = subprocess.Popen(argv, stdin=stdin, stdout=log, stderr=stderr, preexec_fn=_die_with_parent, **options)
    _live.add(proc)
    return proc


class StartError(Exception):
    pass


class Node:
    """One server process with its own scratch folder.

    args are flags; they win over the harness's own defaults for the same flag.
    The node keeps its data path over restart(); ports change on every start unless keep_ports.
    command replaces NSQD_CMD and NSQD_EXTRA_ARGS, for a suite that starts several programs.
    """

    def __init__(self, *args, start=True, defaults=True, data_path=None, command=None):
        self.tmp = tempfile.mkdtemp(prefix="nsqc-")
        self.data_path = data_path or os.path.join(self.tmp, "data")
        os.makedirs(self.data_path, exist_ok=True)
        self.args, self.defaults, self.command = list(args), defaults, command
        self.proc = self.tcp_port = self.http_port = self.https_port = None
        self.extra_ports = {}
        self.starts = 0
        if start:
            self.start()

    # --- life cycle
    def argv(self, *more):
        given = list(self.args) + list(more)
        have = {word.lstrip("-").split("=")[0] for word in given if word.startswith("-")}
        own = {
            "tcp-address": f"{LOOPBACK}:{self.tcp_port}",
            "http-address": f"{LOOPBACK}:{self.http_port}",
            "https-address": f"{LOOPBACK}:{self.https_port}",
            "data-path": self.data_path,
            "broadcast-address": LOOPBACK,
        }
        words = [f"-{flag}={value}" for flag, value in own.items() if flag not in have] if self.defaults else []
        if self.command:
            return self.command + words + given
        return (COMMAND or server_command()) + words + extra_args(self.tmp, self.extra_ports) + given

    def start(self, *more, timeout=20, keep_ports=False, ready=True):
        assert self.proc is None or self.proc.poll() is not None, "already running"
        if not (keep_ports and self.tcp_port):
            self._release_ports()
            self.tcp_port, self.http_port, self.https_port = PORTS.get(), PORTS.get(), PORTS.get()
        self.starts += 1
        self.log_path = os.path.join(self.tmp, f"log.{self.starts}")
        with open(self.log_path, "wb") as log:
            self.proc = spawn(self.argv(*more), log, cwd=self.tmp)
        self.pid = self.proc.pid
        if ready:
            self.wait_ready(timeout)
        return self

    def wait_ready(self, timeout=20):
        end = time.monotonic() + timeout
        while not self._answers():
            if self.proc.poll() is not None:
                raise StartError(f"server exited with {self.proc.returncode}:\n{self.log_tail()}")
            if time.monotonic() > end:
                self.kill()
                raise StartError(f"server not ready:\n{self.log_tail()}")
            time.sleep(0.01)

    def _flag(self, name):
        for word in self.args:
            if word.lstrip("-").startswith(name + "="):
                return word.split("=", 1)[1]
        return None

    def _answers(self):
        try:
            tcp, web = self._flag("tcp-address"), self._flag("http-address")
            if web is None:
                self.http("GET", "/ping", timeout=2)
            elif web and ":" not in web:
                unix_connect(web).close()
            if tcp is None:
                socket.create_connection((LOOPBACK, self.tcp_port), 2).close()
            elif ":" not in tcp:
                unix_connect(tcp).close()
            return True
        except (OSError, http.client.HTTPException):
            return False

    def listens_on(self, tcp_port, http_port, timeout=15):
        """Tell a node that was started unready which ports its own flags or file name, and wait for it."""
        self.tcp_port, self.http_port = tcp_port, http_port
        wait_until(lambda: self.running() and self._reachable(), timeout, what="server listens")
        return self

    def start_fails(self, timeout=10):
        """Start a server that must give up by itself; returns its exit code."""
        self.start(ready=False)
        return self.wait_exit(timeout)

    def _reachable(self):
        try:
            self.http("GET", "/ping", timeout=2)
            socket.create_connection((LOOPBACK, self.tcp_port), 2).close()
            return True
        except (OSError, http.client.HTTPException):
            return False

    def running(self):
        return self.proc is not None and self.proc.poll() is None

    def stop(self, timeout=10, sig=signal.SIGTERM):
        """Graceful stop; returns the exit code.  A server that does not go is killed and reported."""
        if not self.running():
            return self.proc.returncode if self.proc else None
        self.proc.send_signal(sig)
        return self.wait_exit(timeout)

    def wait_exit(self, timeout=10):
        try:
            code = self.proc.wait(timeout)
        except subprocess.TimeoutExpired:
            self.kill()
            raise AssertionError(f"server did not exit within {timeout} s") from None
        _live.discard(self.proc)
        return code

    def kill(self):
        if self.proc is not None:
            if self.proc.poll() is None:
                self.proc.kill()
            self.proc.wait()
            _live.discard(self.proc)

    def restart(self, *more, hard=False, keep_ports=False):
        self.kill() if hard else self.stop()
        return self.start(*more, keep_ports=keep_ports)

    def _release_ports(self):
        PORTS.release(self.tcp_port, self.http_port, self.https_port, *self.extra_ports.values())
        self.extra_ports.clear()

    def close(self):
        self.kill()
        self._release_ports()
        shutil.rmtree(self.tmp, ignore_errors=True)

    def log_tail(self, lines=25):
        try:
            with open(self.log_path, "rb") as log:
                return b"\n".join(log.read()[-8000:].splitlines()[-lines:]).decode("utf-8", "replace")
        except OSError:
            return ""

    # --- HTTP
    def http(self, method, path, body=None, headers=None, timeout=15, tls=None, **params):
        if params:
            path += ("&" if "?" in path else "?") + urlencode(params, quote_via=quote)
        port = self.https_port if tls else self.http_port
        return http_call(method, f"{LOOPBACK}:{port}", path, body, headers, timeout, tls)

    def get(self, path, **params):
        return self.http("GET", path, **params)

    def post(self, path, body=b"", **params):
        return self.http("POST", path, body=body, **params)

    def must(self, path, body=b"", **params):
        """POST that has to succeed."""
        reply = self.post(path, body, **params)
        assert reply.status == 200, (path, params, reply)
        return reply

    def create(self, topic, channel=None):
        self.must("/topic/create", topic=topic)
        if channel:
            self.must("/channel/create", topic=topic, channel=channel)

    def stats(self, **params):
        reply = self.get("/stats", format="json", **params)
        assert reply.status == 200, reply
        return reply.json()

    def topic(self, name, **params):
        for entry in self.stats(topic=name, **params)["topics"] or []:
            if entry["topic_name"] == name:
                return entry
        return None

    def channel(self, topic, channel, **params):
        entry = self.topic(topic, **params)
        for chan in entry["channels"] if entry else []:
            if chan["channel_name"] == channel:
                return chan
        return None

    def wait_channel(self, topic, channel, timeout=5, **fields):
        """Wait until the channel's stats show these values, and return the stats."""

        def check():
            chan = self.channel(topic, channel)
            return chan if chan and all(chan[k] == v for k, v in fields.items()) else None

        try:
            return wait_until(check, timeout)
        except AssertionError:
            raise AssertionError(f"wanted {fields!r}, have {self.channel(topic, channel)!r}") from None

    def wait_topic(self, topic, timeout=5, **fields):
        def check():
            entry = self.topic(topic)
            return entry if entry and all(entry[k] == v for k, v in fields.items()) else None

        try:
            return wait_until(check, timeout)
        except AssertionError:
            raise AssertionError(f"wanted {fields!r}, have {self.topic(topic)!r}") from None

    @property
    def tcp_address(self):
        return (LOOPBACK, self.tcp_port)


class Reply(collections.namedtuple("Reply", "status headers body")):
    def json(self):
        return json.loads(self.body)

    @property
    def message(self):
        """The code of a JSON error, e.g. TOPIC_NOT_FOUND."""
        try:
            value = json.loads(self.body)
        except ValueError:
            return None
        return value.get("message") if isinstance(value, dict) else None


def http_call(method, address, path, body=None, headers=None, timeout=15, tls=None):
    """One request to "host:port".  The names of the reply's headers are in lower case."""
    if tls:
        conn = http.client.HTTPSConnection(address, timeout=timeout, context=tls)
    else:
        conn = http.client.HTTPConnection(address, timeout=timeout)
    try:
        conn.request(method, path, body=body, headers=headers or {})
        answer = conn.getresponse()
        return Reply(answer.status, {k.lower(): v for k, v in answer.getheaders()}, answer.read())
    finally:
        conn.close()


def unix_connect(path, timeout=5):
    sock = socket.socket(socket.AF_UNIX)
    sock.settimeout(timeout)
    try:
        sock.connect(path)
    except OSError:
        sock.close()
        raise
    return sock


def raw_http(node, data, timeout=5, until_close=True):
    """Send bytes to the HTTP port and return all bytes that come back until EOF (or silence)."""
    with socket.create_connection((LOOPBACK, node.http_port), timeout) as sock:
        sock.sendall(data)
        got = b""
        try:
            while True:
                part = sock.recv(65536)
                if not part:
                    return got
                got += part
        except TimeoutError:
            assert not until_close, f"connection stays open, got {got!r}"
            return got
        except ConnectionError:
            return got


def run_server(*args, timeout=10, cwd=None):
    """Run the command to its end (bad flags, -version ...); returns (exit code, output)."""
    tmp, ports = tempfile.mkdtemp(prefix="nsqc-"), {}
    try:
        path = os.path.join(tmp, "out")
        with open(path, "wb") as log:
            proc = spawn((COMMAND or server_command()) + extra_args(tmp, ports) + list(args), log, cwd=cwd or tmp)
        try:
            proc.wait(timeout)
        except subprocess.TimeoutExpired:
            raise AssertionError(f"still running after {timeout} s: {' '.join(args)}") from None
        finally:
            if proc.poll() is None:
                proc.kill()
            proc.wait()
            _live.discard(proc)
        with open(path, "rb") as log:
            return proc.returncode, log.read().decode("utf-8", "replace")
    finally:
        PORTS.release(*ports.values())
        shutil.rmtree(tmp, ignore_errors=True)


# ---------------------------------------------------------------- V2 client

Frame = collections.namedtuple("Frame", "type data")
Message = collections.namedtuple("Message", "timestamp attempts id body")


class Closed(Exception):
    """The server closed the connection."""


class Timeout(Exception):
    """No frame in time."""


def frame_bytes(kind, data):
    return struct.pack(">ii", len(data) + 4, kind) + data


def sized(body):
    return struct.pack(">i", len(body)) + body


def mpub_body(bodies):
    return struct.pack(">i", len(bodies)) + b"".join(sized(b) for b in bodies)


def parse_message(data):
    assert len(data) >= 26, f"message frame of {len(data)} bytes"
    timestamp, attempts = struct.unpack(">qH", data[:10])
    return Message(timestamp, attempts, data[10:26], data[26:])


def to_bytes(value):
    return value if isinstance(value, bytes) else str(value).encode()


class Deflate:
    def __init__(self, level=6):
        self.out = zlib.compressobj(level, zlib.DEFLATED, -15)
        self.into = zlib.decompressobj(-15)

    def encode(self, data):
        return self.out.compress(data) + self.out.flush(zlib.Z_SYNC_FLUSH)

    def feed(self, data):
        return self.into.decompress(data)


class Snappy:
    def __init__(self, style="raw"):
        self.out, self.into = snappy_lite.Encoder(style), snappy_lite.Decoder()

    def encode(self, data):
        return self.out.encode(data)

    def feed(self, data):
        return self.into.feed(data)


class Conn:
    """A raw V2 connection.  where: a Node, an (ip, port) pair or a unix socket path."""

    def __init__(self, where, magic=b"  V2", timeout=5.0):
        self.timeout = timeout
        if isinstance(where, str):
            self.sock = unix_connect(where, timeout)
        else:
            address = where.tcp_address if isinstance(where, Node) else where
            self.sock = socket.create_connection(address, timeout)
            self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.buf = bytearray()
        self.layer = None
        self.messages = collections.deque()
        self.heartbeats = 0
        if magic:
            self.sock.sendall(magic)

    # --- bytes
    def send(self, data):
        self.sock.settimeout(max(self.timeout, 10))
        self.sock.sendall(self.layer.encode(data) if self.layer else data)

    def cmd(self, *words, body=None):
        line = b" ".join(to_bytes(w) for w in words) + b"\n"
        self.send(line + (sized(body) if body is not None else b""))

    def half_close(self):
        try:
            self.sock.shutdown(socket.SHUT_WR)
        except OSError:
            pass  # the server was faster

    def close(self):
        self.sock.close()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def _fill(self, end):
        left = end - time.monotonic()
        if left <= 0:
            raise Timeout(f"no frame, {len(self.buf)} bytes pending")
        self.sock.settimeout(left)
        try:
            data = self.sock.recv(262144)
        except (TimeoutError, ssl.SSLWantReadError):
            raise Timeout(f"no frame, {len(self.buf)} bytes pending") from None
        except (ConnectionError, ssl.SSLError) as err:
            raise Closed(str(err)) from err
        if not data:
            raise Closed("EOF")
        self.buf += self.layer.feed(data) if self.layer else data

    # --- frames
    def read_sized(self, timeout=None, least=0):
        """The bytes after the next length field.  Both nsqd and nsqlookupd answer like that."""
        end = time.monotonic() + (self.timeout if timeout is None else timeout)
        while len(self.buf) < 4:
            self._fill(end)
        size = struct.unpack(">i", self.buf[:4])[0]
        assert least <= size <= 1 << 28, f"frame size {size}"
        while len(self.buf) < 4 + size:
            self._fill(end)
        data = bytes(self.buf[4 : 4 + size])
        del self.buf[: 4 + size]
        return data

    def read_raw(self, timeout=None):
        """Next frame of any kind, heartbeats included."""
        data = self.read_sized(timeout, least=4)
        kind = struct.unpack(">i", data[:4])[0]
        assert kind in (RESPONSE, ERROR, MESSAGE), f"frame type {kind}"
        return Frame(kind, data[4:])

    def read_frame(self, timeout=None):
        """Next frame that is not a heartbeat; heartbeats are answered."""
        end = time.monotonic() + (self.timeout if timeout is None else timeout)
        while True:
            frame = self.read_raw(end - time.monotonic())
            if frame == Frame(RESPONSE, HEARTBEAT):
                self.heartbeats += 1
                try:
                    self.nop()
                except OSError:
                    pass
                continue
            return frame

    def read_reply(self, timeout=None):
        """Next response or error frame; messages met on the way are kept for read_message."""
        end = time.monotonic() + (self.timeout if timeout is None else timeout)
        while True:
            frame = self.read_frame(end - time.monotonic())
            if frame.type != MESSAGE:
                return frame
            self.messages.append(parse_message(frame.data))

    def read_message(self, timeout=None):
        if self.messages:
            return self.messages.popleft()
        frame = self.read_frame(timeout)
        assert frame.type == MESSAGE, f"wanted a message, got {frame!r}"
        return parse_message(frame.data)

    def read_messages(self, count, timeout=10, finish=True):
        """count messages, finished unless told otherwise."""
        end, got = time.monotonic() + timeout, []
        while len(got) < count:
            try:
                msg = self.read_message(end - time.monotonic())
            except Timeout:
                raise AssertionError(f"only {len(got)} of {count} messages") from None
            got.append(msg)
            if finish:
                self.fin(msg.id)
        return got

    def drain(self, quiet=0.4, finish=True):
        """All messages until none came for a while."""
        got = []
        while True:
            try:
                msg = self.read_message(quiet)
            except Timeout:
                return got
            got.append(msg)
            if finish:
                self.fin(msg.id)

    def expect(self, data, timeout=None):
        frame = self.read_reply(timeout)
        assert frame == Frame(RESPONSE, to_bytes(data)), frame
        return self

    def expect_ok(self, timeout=None):
        return self.expect(b"OK", timeout)

    def expect_error(self, text, timeout=None):
        """Error frame with exactly this text (or one of these texts)."""
        frame = self.read_reply(timeout)
        wanted = [to_bytes(t) for t in (text if isinstance(text, (list, tuple)) else [text])]
        assert frame.type == ERROR and frame.data in wanted, f"{frame!r}, wanted {wanted!r}"
        return self

    def expect_error_prefix(self, prefix, timeout=None):
        frame = self.read_reply(timeout)
        assert frame.type == ERROR and frame.data.startswith(to_bytes(prefix)), frame
        return frame.data

    def expect_closed(self, timeout=5, frames=False):
        """The server closes; no further frame before that unless frames is set."""
        end, seen = time.monotonic() + timeout, []
        while True:
            try:
                frame = self.read_raw(end - time.monotonic())
            except Closed:
                return seen
            except Timeout:
                raise AssertionError(f"connection is still open after {timeout:.1f} s") from None
            if frame != Frame(RESPONSE, HEARTBEAT):
                assert frames, f"frame before the close: {frame!r}"
                seen.append(frame)

    def expect_fatal(self, text, timeout=None):
        """Error frame with exactly this text, then close."""
        self.expect_error(text, timeout)
        self.expect_closed()

    def expect_silence(self, seconds=0.3):
        """Nothing but heartbeats for a while."""
        assert not self.messages, f"unread messages {self.messages!r}"
        try:
            frame = self.read_frame(seconds)
        except Timeout:
            return self
        except Closed:
            raise AssertionError("closed while it should be idle") from None
        raise AssertionError(f"unexpected {frame!r}")

    def check_alive(self):
        """A publish round trip proves that the connection still works and nothing is queued before."""
        self.pub(unique("alive"), b"x")
        return self

    # --- commands; those with an answer read it
    def identify_frame(self, fields):
        body = fields if isinstance(fields, bytes) else json.dumps(fields).encode()
        self.cmd("IDENTIFY", body=body)
        return self.read_reply()

    def identify(self, **fields):
        """IDENTIFY without feature negotiation: the answer must be OK."""
        frame = self.identify_frame(fields)
        assert frame == Frame(RESPONSE, b"OK"), frame
        return self

    def negotiate(self, tls=None, snappy_style="raw", **fields):
        """IDENTIFY with feature negotiation; follows every upgrade. Returns the answer."""
        frame = self.identify_frame(dict(fields, feature_negotiation=True))
        assert frame.type == RESPONSE and frame.data[:1] == b"{", frame
        answer = json.loads(frame.data)
        if answer.get("tls_v1"):
            self.start_tls(tls or insecure_tls())
            self.expect_ok()
        if answer.get("snappy"):
            self.push_layer(Snappy(snappy_style))
            self.expect_ok()
        if answer.get("deflate"):
            self.push_layer(Deflate())
            self.expect_ok()
        return answer

    def start_tls(self, context):
        assert not self.buf, f"bytes before the handshake: {bytes(self.buf)!r}"
        self.sock.settimeout(self.timeout)
        self.sock = context.wrap_socket(self.sock, server_hostname="localhost")

    def push_layer(self, layer):
        left, self.buf = bytes(self.buf), bytearray()
        self.layer = layer
        if left:
            self.buf += layer.feed(left)

    def auth(self, secret):
        self.cmd("AUTH", body=to_bytes(secret))
        return self.read_reply()

    def sub(self, topic, channel):
        self.cmd("SUB", topic, channel)
        return self.expect_ok()

    def rdy(self, count):
        self.cmd("RDY", count)
        return self

    def fin(self, msg_id):
        self.cmd("FIN", msg_id)

    def req(self, msg_id, delay_ms=0):
        self.cmd("REQ", msg_id, delay_ms)

    def touch(self, msg_id):
        self.cmd("TOUCH", msg_id)

    def cls(self):
        self.cmd("CLS")
        return self.expect("CLOSE_WAIT")

    def nop(self):
        self.cmd("NOP")

    def pub(self, topic, body):
        self.cmd("PUB", topic, body=to_bytes(body))
        return self.expect_ok()

    def mpub(self, topic, bodies):
        self.cmd("MPUB", topic, body=mpub_body([to_bytes(b) for b in bodies]))
        return self.expect_ok()

    def dpub(self, topic, delay_ms, body):
        self.cmd("DPUB", topic, delay_ms, body=to_bytes(body))
        return self.expect_ok()

    def local_address(self):
        host, port = self.sock.getsockname()[:2]
        return f"{host}:{port}"


def consumer(where, topic, channel, rdy=1, **fields):
    """A subscribed connection with a short output buffer timeout, ready for rdy messages."""
    conn = Conn(where)
    fields.setdefault("output_buffer_timeout", 25)
    conn.identify(**fields)
    conn.sub(topic, channel)
    if rdy is not None:
        conn.rdy(rdy)
    return conn


# ---------------------------------------------------------------- TLS material


def insecure_tls(cert=None, key=None):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    if cert:
        context.load_cert_chain(cert, key)
    return context


class Certs:
    """A CA, a server and a client certificate signed by it, and a self-signed stranger."""

    def __init__(self, folder):
        self.dir = folder
        self.ca = self._self_signed("ca", "conformance ca")
        self.server = self._signed("server", "localhost", "serverAuth")
        self.client = self._signed("client", "client.conformance", "clientAuth")
        self.stranger = self._self_signed("stranger", "stranger.conformance")

    def _run(self, arguments):
        subprocess.run(["openssl", *shlex.split(arguments)], cwd=self.dir, check=True, capture_output=True)

    def _self_signed(self, name, cn):
        self._run(
            f"req -x509 -newkey rsa:2048 -nodes -days 30 -sha256 -subj '/CN={cn}' -keyout {name}.key -out {name}.pem "
            # Python refuses a CA without this.
            "-addext keyUsage=keyCertSign,digitalSignature,keyEncipherment"
        )
        return self._pair(name)

    def _signed(self, name, cn, usage):
        self._run(f"req -newkey rsa:2048 -nodes -subj '/CN={cn}' -keyout {name}.key -out {name}.csr")
        with open(os.path.join(self.dir, name + ".ext"), "w") as out:
            out.write(
                "basicConstraints=CA:FALSE\nkeyUsage=digitalSignature,keyEncipherment\n"
                f"extendedKeyUsage={usage}\nsubjectAltName=DNS:localhost,IP:127.0.0.1\n"
            )
        self._run(
            f"x509 -req -in {name}.csr -CA ca.pem -CAkey ca.key -set_serial {len(name) + 100} "
            f"-days 30 -sha256 -extfile {name}.ext -out {name}.pem"
        )
        return self._pair(name)

    def _pair(self, name):
        return os.path.join(self.dir, name + ".pem"), os.path.join(self.dir, name + ".key")

    def server_flags(self, *more):
        return ["-tls-cert=" + self.server[0], "-tls-key=" + self.server[1]] + list(more)

    def verifying(self, pair=None):
        """A client context that checks the server against the CA."""
        context = ssl.create_default_context(cafile=self.ca[0])
        if pair:
            context.load_cert_chain(*pair)
        return context


# ---------------------------------------------------------------- nodes shared by many tests


class Shared:
    """Nodes that live for the whole run.  A node found dead is started again."""

    def __init__(self):
        self.nodes = {}

    def get(self, key, *args):
        node = self.nodes.get(key)
        if node is None:
            node = self.nodes[key] = Node(*args)
        elif not node.running():
            node.start()
        return node

    def close(self):
        for node in self.nodes.values():
            node.close()
        self.nodes.clear()


SHARED = Shared()


class WarmPool:
    """Channels old enough for timeouts and delays to be precise.

    nsqd looks for timed-out and deferred messages only in channels it has in a list that
    it renews every 5 s.  This node makes its channels at the start of the run, so that tests
    of timing need not wait; a server without that delay simply does not need the warm-up.
    """

    FLAGS = (
        "-msg-timeout=500ms",
        "-max-msg-timeout=1500ms",
        "-max-req-timeout=2s",
        "-queue-scan-selection-count=1000",
        "-output-buffer-timeout=25ms",
    )
    SIZE = 60

    def __init__(self):
        self.node = None
        self.left = []

    def prepare(self):
        if self.node is None or not self.node.running():
            if self.node:
                self.node.close()
            self.node = Node(*self.FLAGS)
            self._fill()

    def _fill(self):
        self.left = [(unique("warm"), "ch") for _ in range(self.SIZE)]
        for topic, channel in self.left:
            self.node.create(topic, channel)
        self.made = time.monotonic()

    def take(self):
        self.prepare()
        if not self.left:
            self._fill()
        time.sleep(max(0.0, self.made + 5.4 - time.monotonic()))
        return self.left.pop()

    def close(self):
        if self.node:
            self.node.close()
        self.node, self.left = None, []


WARM = WarmPool()
