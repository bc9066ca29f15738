"""Command line, TOML configuration, addresses."""

import os
import re

import pytest
from harness import LOOPBACK, PORTS, Conn, run_server


def config(node, option):
    reply = node.get("/config/" + option)
    assert reply.status == 200, reply
    return reply.json()


def test_version():
    code, out = run_server("-version")
    assert code == 0 and re.search(r"v\d+\.\d+\.\d+", out)


@pytest.mark.parametrize("flag", ["-help", "-h", "--help"])
def test_help(flag):
    code, out = run_server(flag)
    assert code == 0
    for name in ("tcp-address", "http-address", "data-path", "mem-queue-size", "msg-timeout", "max-msg-size"):
        assert name in out


@pytest.mark.parametrize(
    "args",
    [
        ["-no-such-flag"],
        ["--no-such-flag=1"],
        ["-mem-queue-size=many"],
        ["-msg-timeout=5"],
        ["-msg-timeout=fast"],
        ["-snappy=maybe"],
        ["-max-rdy-count"],
        ["-worker-id=5"],
    ],
    ids=lambda a: a[0],
)
def test_bad_flags_end_with_usage(args):
    code, out = run_server(*args)
    assert code == 2 and out


@pytest.mark.parametrize(
    "args",
    [
        ["-max-deflate-level=0"],
        ["-max-deflate-level=10"],
        ["-node-id=1024"],
        ["-node-id=-1"],
        ["-auth-http-request-method=PUT"],
        ["-tls-required=true"],
        ["-tls-cert=/nothing.pem", "-tls-key=/nothing.key"],
        ["-e2e-processing-latency-percentile=1.5"],
    ],
    ids=lambda a: a[0],
)
def test_bad_values_are_fatal(args, tmp_path):
    code, _ = run_server(f"-data-path={tmp_path}", "-tcp-address=127.0.0.1:0", "-http-address=127.0.0.1:0", *args)
    assert code == 1


@pytest.mark.parametrize(
    "form",
    [["-max-rdy-count=7"], ["--max-rdy-count=7"], ["-max-rdy-count", "7"], ["--max-rdy-count", "7"]],
    ids=" ".join,
)
def test_flag_forms(make_node, form):
    assert config(make_node(*form), "max_rdy_count") == 7


@pytest.mark.parametrize(
    "form, value",
    [("-snappy=false", False), ("-snappy=0", False), ("-snappy", True), ("-snappy=T", True), ("-snappy=FALSE", False)],
)
def test_boolean_forms(make_node, form, value):
    assert config(make_node(form), "snappy") is value


@pytest.mark.parametrize(
    "text, ns",
    [
        ("300ms", 300_000_000),
        ("1.5s", 1_500_000_000),
        ("2m", 120_000_000_000),
        ("1h30m", 5_400_000_000_000),
        ("90s500ms", 90_500_000_000),
    ],
)
def test_durations(make_node, text, ns):
    assert config(make_node("-max-req-timeout=" + text), "max_req_timeout") == ns


def test_list_flags_may_be_repeated(make_node):
    node = make_node("-lookupd-tcp-address=127.0.0.1:1", "-lookupd-tcp-address=127.0.0.1:2")
    assert config(node, "nsqlookupd_tcp_addresses") == ["127.0.0.1:1", "127.0.0.1:2"]


def test_help_names_every_flag():
    _, out = run_server("-h")
    for name in """auth-http-address auth-http-request-method broadcast-address broadcast-http-port broadcast-tcp-port
            config data-path deflate e2e-processing-latency-percentile e2e-processing-latency-window-time
            enable-experiment http-address https-address http-client-connect-timeout http-client-request-timeout
            log-level log-prefix lookupd-tcp-address max-body-size max-bytes-per-file max-channel-consumers
            max-deflate-level max-heartbeat-interval max-msg-size max-msg-timeout max-output-buffer-size
            max-output-buffer-timeout max-rdy-count max-req-timeout mem-queue-size min-output-buffer-timeout
            msg-timeout node-id output-buffer-timeout queue-scan-selection-count queue-scan-worker-pool-max snappy
            statsd-address statsd-exclude-ephemeral statsd-interval statsd-mem-stats statsd-prefix
            statsd-udp-packet-size sync-every sync-timeout tcp-address tls-cert tls-client-auth-policy tls-key
            tls-min-version tls-required tls-root-ca-file topology-region topology-zone verbose version
            worker-id""".split():
        assert "-" + name in out, name


def test_deprecated_flags_are_accepted(make_node):
    assert make_node("-verbose").get("/ping").body == b"OK"
    assert make_node("-worker-id").get("/ping").body == b"OK"


def test_unknown_experiments_are_accepted(make_node):
    node = make_node("-enable-experiment=time-travel", "-enable-experiment=more")
    assert config(node, "enable_experiment") == ["time-travel", "more"]


# --- configuration file


@pytest.fixture
def with_config(make_node, tmp_path):
    def go(text, *args, **options):
        path = tmp_path / "nsqd.cfg"
        path.write_text(text)
        return make_node(f"-config={path}", *args, **options)

    return go


def test_config_file(with_config):
    node = with_config("""
# a comment
mem_queue_size = 42
max_rdy_count = 99
msg_timeout = "7s"
max_req_timeout = 90000
snappy = false
max_msg_size = "2048"
broadcast_address = "from.file"
e2e_processing_latency_percentiles = [1.0, 0.5]
""")
    assert config(node, "mem_queue_size") == 42
    assert config(node, "max_rdy_count") == 99
    assert config(node, "msg_timeout") == 7_000_000_000
    assert config(node, "max_req_timeout") == 90_000_000_000
    assert config(node, "snappy") is False
    assert config(node, "max_msg_size") == 2048


def test_flags_win_over_the_file(with_config):
    node = with_config(
        'max_rdy_count = 99\nmem_queue_size = 42\nnsqlookupd_tcp_addresses = ["127.0.0.1:1"]\n',
        "-max-rdy-count=50",
        "-lookupd-tcp-address=127.0.0.1:2",
    )
    assert config(node, "max_rdy_count") == 50
    assert config(node, "mem_queue_size") == 42
    assert config(node, "nsqlookupd_tcp_addresses") == ["127.0.0.1:2"]


def test_file_values_take_effect(with_config, connect):
    node = with_config("max_rdy_count = 5\nmax_msg_size = 10\n")
    assert connect(node).negotiate()["max_rdy_count"] == 5
    conn = connect(node)
    conn.send(b"PUB t\n\0\0\0\x0b")
    conn.expect_fatal("E_BAD_MESSAGE PUB message too big 11 > 10")


def test_unknown_keys_are_ignored(with_config):
    node = with_config("no_such_option = 1\nmax-rdy-count = 5\n[section]\nmax_rdy_count = 6\n")
    assert config(node, "max_rdy_count") == 2500


@pytest.mark.parametrize(
    "text",
    [
        "max_rdy_count = [",
        "= 5",
        'msg_timeout = "soon"',
        'tls_required = "perhaps"',
        'log_level = "loud"',
        'max_rdy_count = "many"',
    ],
)
def test_bad_files_are_fatal(with_config, text):
    node = with_config(text + "\n", start=False)
    assert node.start_fails() == 1


def test_missing_file_is_fatal(make_node, tmp_path):
    node = make_node("-config=%s" % (tmp_path / "nothing.cfg"), start=False)
    assert node.start_fails() == 1


# --- addresses


def test_unix_sockets(make_node):
    node = make_node(start=False)
    tcp, web = os.path.join(node.tmp, "tcp.sock"), os.path.join(node.tmp, "http.sock")
    node.args += ["-tcp-address=" + tcp, "-http-address=" + web]
    node.start()
    with Conn(tcp) as conn:
        conn.identify(client_id="unix")
        conn.sub("t", "ch").rdy(1).pub("t", b"over a unix socket")
        assert conn.read_message().body == b"over a unix socket"
    assert node.stop() == 0


def test_default_data_path_is_the_working_directory(make_node):
    node = make_node(start=False)
    node.defaults = False
    tcp, web = PORTS.get(), PORTS.get()
    node.args += [f"-tcp-address={LOOPBACK}:{tcp}", f"-http-address={LOOPBACK}:{web}"]
    before = set(os.listdir(node.tmp)) | {"log.1"}
    node.start(ready=False)
    node.listens_on(tcp, web).create("t", "ch")
    assert node.stop() == 0
    assert set(os.listdir(node.tmp)) - before


def test_busy_port_is_fatal(make_node, node):
    other = make_node(f"-tcp-address=127.0.0.1:{node.tcp_port}", start=False)
    assert other.start_fails() == 1


def test_listening_on_port_zero(make_node):
    """The port the system chose is the one that /info tells."""
    node = make_node("-tcp-address=127.0.0.1:0")
    port = node.get("/info").json()["tcp_port"]
    assert port > 0
    with Conn((LOOPBACK, port)) as conn:
        conn.check_alive()
