"""What all tools share: flags, exit codes, finding nodes, options of the client library."""

import re

import pytest
from fakes import grant, permit
from harness import wait_until
from toolkit import CONSUMERS, FAST_LOOKUP, PORTS, TOOLS, files

FLAGS = {
    "nsq_tail": "channel consumer-opt lookupd-http-address max-in-flight n nsqd-tcp-address print-topic topic version",
    "nsq_stat": "channel count http-client-connect-timeout http-client-request-timeout interval lookupd-http-address "
    "nsqd-http-address topic version",
    "nsq_to_file": "channel consumer-opt datetime-format filename-format gzip gzip-level host-identifier "
    "http-client-connect-timeout http-client-request-timeout log-level log-prefix lookupd-http-address "
    "max-in-flight nsqd-tcp-address output-dir rotate-interval rotate-size skip-empty-files sync-interval "
    "topic topic-pattern topic-refresh version work-dir",
    "nsq_to_http": "channel consumer-opt content-type get header http-client-connect-timeout "
    "http-client-request-timeout lookupd-http-address max-in-flight mode n nsqd-tcp-address post sample status-every "
    "topic version",
    "nsq_to_nsq": "channel consumer-opt destination-nsqd-tcp-address destination-topic lookupd-http-address "
    "max-in-flight mode nsqd-tcp-address producer-opt require-json-field require-json-value status-every topic "
    "version whitelist-json-field",
    "to_nsq": "delimiter nsqd-tcp-address producer-opt rate topic",
    "nsqadmin": "acl-http-header admin-user allow-config-from-cidr base-path config dev-static-dir graphite-url "
    "http-address http-client-connect-timeout http-client-request-timeout http-client-tls-cert "
    "http-client-tls-insecure-skip-verify http-client-tls-key http-client-tls-root-ca-file log-level log-prefix "
    "lookupd-http-address notification-http-endpoint nsqd-http-address proxy-graphite statsd-counter-format "
    "statsd-gauge-format statsd-interval statsd-prefix verbose version",
}


@pytest.fixture
def start(tool, sink, cluster, tmp_path):
    """start(name, topic, *flags) runs a consumer on channel c with a place for what it reads."""

    def go(name, topic, *flags):
        extra = {
            "nsq_tail": [],
            "nsq_to_file": [f"-output-dir={tmp_path}", "-sync-interval=100ms"],
            "nsq_to_http": lambda: ["-post=" + sink().url],
            "nsq_to_nsq": [
                "-destination-nsqd-tcp-address=" + cluster.nodes[0].tcp,
                "-destination-topic=" + topic + ".copy",
            ],
        }[name]
        return tool(name, "-topic=" + topic, "-channel=c", *(extra() if callable(extra) else extra), *flags)

    return go


# --- the command line


@pytest.mark.parametrize("name", [name for name in TOOLS if name != "to_nsq"])
def test_version_is_one_line_on_standard_output(run, name):
    done = run(name, "-version")
    assert (
        done.code == 0 and done.err == "" and re.fullmatch(rf"{name} v\d+\.\d+\.\d+\S*( \(.*\))?\n", done.out.decode())
    )


@pytest.mark.parametrize("name", TOOLS)
def test_help_names_every_flag(run, name):
    done = run(name, "-h")
    text = done.out.decode() + done.err
    assert done.code == 0 and [flag for flag in FLAGS[name].split() if not re.search(rf"-{flag}\b", text)] == []


@pytest.mark.parametrize("name", TOOLS)
def test_an_unknown_flag_is_named_and_ends_it_with_2(run, name):
    done = run(name, "-no-such-flag")
    assert done.code == 2 and done.out == b"" and "-no-such-flag" in done.err


@pytest.mark.parametrize(
    "name, flag",
    [
        ("nsq_tail", "-n=many"),
        ("nsq_tail", "-print-topic=perhaps"),
        ("nsq_stat", "-interval=5"),
        ("nsq_stat", "-count=x"),
        ("nsq_to_file", "-rotate-size=1x"),
        ("nsq_to_file", "-sync-interval=fast"),
        ("nsq_to_http", "-sample=half"),
        ("nsq_to_nsq", "-max-in-flight=1.5"),
        ("to_nsq", "-rate=1/s"),
        ("nsqadmin", "-statsd-interval=1"),
        ("nsq_tail", "-consumer-opt=no_such_option,1"),
        ("nsq_tail", "-consumer-opt=max_attempts,many"),
        ("nsq_to_http", "-consumer-opt=lookupd_poll_interval,1"),
        ("to_nsq", "-producer-opt=no_such_option"),
    ],
    ids=lambda v: v,
)
def test_a_bad_value_ends_it_with_2(run, name, flag):
    done = run(name, flag)
    assert done.code == 2 and done.out == b"" and done.err


@pytest.mark.parametrize(
    "name, flags, says",
    [
        ("nsq_tail", "-topic=t", "nsqd-tcp-address"),
        ("nsq_tail", "-nsqd-tcp-address={down}", "topic"),
        ("nsq_tail", "-topic=t -nsqd-tcp-address={down} -lookupd-http-address={down}", "not both"),
        ("nsq_tail", "-topic=bad$ -nsqd-tcp-address={down}", "topic"),
        ("nsq_stat", "-topic=t -nsqd-http-address={down}", "channel"),
        ("nsq_stat", "-topic=t -channel=c", "nsqd-http-address"),
        ("nsq_stat", "-topic=t -channel=c -nsqd-http-address={down} -interval=0s", "interval"),
        ("nsq_stat", "-topic=t -channel=c -nsqd-http-address={down} -count=0", "count"),
        ("nsq_stat", "-topic=t -channel=c -nsqd-http-address=http://{down}", "scheme"),
        ("nsq_to_file", "-nsqd-tcp-address={down} -output-dir={tmp}", "topic"),
        ("nsq_to_file", "-topic-pattern=x -nsqd-tcp-address={down} -output-dir={tmp}", "lookupd-http-address"),
        ("nsq_to_file", "-topic=t -nsqd-tcp-address={down} -output-dir={tmp} -gzip-level=10", "gzip-level"),
        ("nsq_to_file", "-topic=t -nsqd-tcp-address={down} -output-dir={tmp} word", "word"),
        ("nsq_to_http", "-topic=t -nsqd-tcp-address={down}", "post"),
        ("nsq_to_http", "-topic=t -nsqd-tcp-address={down} -get=http://{down}/", "GET"),
        ("nsq_to_http", "-topic=t -nsqd-tcp-address={down} -get=http://{down}/%s -post=http://{down}", "not both"),
        ("nsq_to_http", "-topic=t -nsqd-tcp-address={down} -get=http://{down}/%s -content-type=a/b", "content-type"),
        ("nsq_to_http", "-topic=t -nsqd-tcp-address={down} -post=http://{down} -header=nothing", "header"),
        ("nsq_to_http", "-topic=t -nsqd-tcp-address={down} -post=http://{down} -sample=1.1", "sample"),
        ("nsq_to_nsq", "-topic=t -nsqd-tcp-address={down}", "destination-nsqd-tcp-address"),
        (
            "nsq_to_nsq",
            "-topic=t -nsqd-tcp-address={down} -destination-nsqd-tcp-address={down} -destination-topic=b$",
            "destination-topic",
        ),
        ("to_nsq", "-nsqd-tcp-address={down}", "topic"),
        ("to_nsq", "-topic=t", "nsqd-tcp-address"),
        ("to_nsq", "-topic=t -nsqd-tcp-address={down} -delimiter=ab", "delimiter"),
        ("nsqadmin", "-http-address={down}", "lookupd-http-address"),
        ("nsqadmin", "-http-address={down} -nsqd-http-address={down} -lookupd-http-address={down}", "not both"),
        (
            "nsqadmin",
            "-http-address={down} -nsqd-http-address={down} -allow-config-from-cidr=x",
            "allow-config-from-cidr",
        ),
        ("nsqadmin", "-http-address={down} -nsqd-http-address={down} -http-client-tls-cert=x", "http-client-tls-key"),
    ],
    ids=lambda v: str(v)[:50],
)
def test_what_makes_no_sense_is_explained_and_ends_it_with_1(run, tmp_path, name, flags, says):
    done = run(name, *flags.format(down=PORTS.closed_address(), tmp=tmp_path).split())
    assert done.code == 1 and done.out == b"" and says in done.err


@pytest.mark.parametrize("form", ["-topic={}", "--topic={}", "-topic {}", "--topic {}"])
def test_flags_take_one_or_two_dashes_and_a_blank_or_equals(run, node, topic, form):
    node.publish(topic, "x")
    done = run("nsq_tail", *form.format(topic).split(), "--nsqd-tcp-address", node.tcp, "-n", "1")
    assert done.out == b"x\n"


# --- finding nodes


@pytest.mark.parametrize("name", CONSUMERS)
def test_an_unreachable_lookup_does_not_matter_beside_another(start, cluster, topic, name):
    cluster.spread(topic, "c", bodies="a")
    start(name, topic, "-lookupd-http-address=" + PORTS.closed_address(), *cluster.consumer_flags)
    for node in cluster.nodes:
        node.wait_done(topic, "c", 1)


@pytest.mark.parametrize("name", CONSUMERS)
def test_a_lookup_that_fails_at_the_start_is_asked_again(start, sink, node, topic, name):
    node.create(topic, "c")
    node.publish(topic, "a")
    producer = {
        "remote_address": node.tcp,
        "hostname": "h",
        "broadcast_address": "127.0.0.1",
        "tcp_port": node.tcp_port,
        "http_port": node.http_port,
        "version": "1.3.0",
    }
    answers = iter([500, 404, (200, b"nonsense")])
    lookup = sink(lambda got: next(answers, (200, {"channels": ["c"], "producers": [producer]})))
    start(name, topic, "-lookupd-http-address=" + lookup.address, *FAST_LOOKUP)
    node.wait_done(topic, "c", 1)
    assert {(got.path, got.query["topic"][0]) for got in lookup.requests} == {("/lookup", topic)}


@pytest.mark.parametrize("name", CONSUMERS)
def test_without_any_lookup_it_waits_and_ends_on_signal(start, topic, name):
    alone = start(name, topic, "-lookupd-http-address=" + PORTS.closed_address(), *FAST_LOOKUP)
    wait_until(lambda: alone.err.count("refused") > 3, 5)
    assert alone.running() and alone.stop(timeout=5) == 0


@pytest.mark.parametrize("name", CONSUMERS)
def test_comes_back_to_a_node_that_was_restarted(start, make_cluster, topic, name):
    node = make_cluster(1, lookupds=0).nodes[0]
    node.create(topic, "c")
    start(name, topic, "-nsqd-tcp-address=" + node.tcp, *FAST_LOOKUP)
    node.wait_clients(topic, "c")
    node.restart(keep_ports=True)
    node.publish(topic, "x")
    node.wait_done(topic, "c", 1)


# --- options of the client library


@pytest.mark.parametrize("name", CONSUMERS)
def test_consumer_options_show_on_the_node(start, node, topic, name):
    start(
        name,
        topic,
        "-nsqd-tcp-address=" + node.tcp,
        "-max-in-flight=9",
        "-consumer-opt=snappy",
        "-consumer-opt=client_id,me",
        "-consumer-opt=hostname,my.host",
        "-consumer-opt=sample_rate,50",
    )
    [client] = wait_until(lambda: node.clients(topic, "c"), 5)
    assert client["user_agent"].startswith(name + "/")
    assert (client["snappy"], client["client_id"], client["hostname"], client["sample_rate"]) == (
        True,
        "me",
        "my.host",
        50,
    )
    wait_until(lambda: node.clients(topic, "c")[0]["ready_count"] == 9, 5)


OPTIONS = """dial_timeout,1s read_timeout,60s write_timeout,1s local_addr,127.0.0.1:0 lookupd_poll_interval,60s
    lookupd_poll_jitter,0.3 lookupd_poll_timeout,1m max_requeue_delay,15m default_requeue_delay,90s
    backoff_strategy,full_jitter max_backoff_duration,2m backoff_multiplier,1s max_attempts,5 low_rdy_idle_timeout,10s
    low_rdy_timeout,30s rdy_redistribute_interval,5s client_id,x hostname,x user_agent,x heartbeat_interval,30s
    sample_rate,10 tls_v1 tls_v1,false tls_insecure_skip_verify,true tls_min_version,tls1.2 deflate,true deflate_level,6
    snappy output_buffer_size,16384 output_buffer_timeout,250ms max_in_flight,1 max-in-flight,1 msg_timeout,1m
    auth_secret,a,b skip_lookupd_authorization,true""".split()


@pytest.mark.parametrize(
    "name, flag",
    [
        ("nsq_tail", "-consumer-opt="),
        ("nsq_to_http", "-consumer-opt="),
        ("nsq_to_nsq", "-consumer-opt="),
        ("nsq_to_nsq", "-producer-opt="),
    ],
)
def test_every_option_of_the_client_library_is_understood(run, name, flag):
    """Flags are checked before -version is looked at."""
    done = run(name, *[flag + option for option in OPTIONS], "-version")
    assert done.code == 0 and done.out, done.err[:200]


@pytest.mark.parametrize("name", CONSUMERS)
def test_consumers_speak_tls(start, tls_node, certs, topic, name):
    tls_node.create(topic, "c")
    tls_node.publish(topic, "x")
    start(
        name,
        topic,
        "-nsqd-tcp-address=" + tls_node.tcp,
        "-consumer-opt=tls_v1",
        "-consumer-opt=deflate",
        "-consumer-opt=tls_root_ca_file," + certs.ca[0],
    )
    [client] = tls_node.wait_clients(topic, "c")
    assert client["tls"] and client["deflate"]
    tls_node.wait_done(topic, "c", 1)


def test_an_unknown_certificate_is_refused_unless_told_otherwise(run, tls_node, topic):
    flags = ["-topic=" + topic, "-nsqd-tcp-address=" + tls_node.tcp, "-producer-opt=tls_v1"]
    refused = run("to_nsq", *flags, stdin=b"x\n")
    assert refused.code == 1 and "certificate" in refused.err
    assert run("to_nsq", *flags, "-producer-opt=tls_insecure_skip_verify", stdin=b"x\n").code == 0


@pytest.mark.parametrize("option", ["snappy", "deflate"])
def test_producers_compress(run, node, topic, option):
    done = run(
        "to_nsq",
        "-topic=" + topic,
        "-nsqd-tcp-address=" + node.tcp,
        "-producer-opt=" + option,
        stdin=b"".join(b"line %d %s\n" % (i, b"z" * 300) for i in range(300)),
    )
    assert done.code == 0 and node.topic(topic)["message_count"] == 300


def test_auth_secret_opens_the_node(run, auth_node, topic):
    auth_node.auth.grants["sesame"] = grant(permit())
    flags = ["-topic=" + topic, "-nsqd-tcp-address=" + auth_node.tcp]
    assert run("to_nsq", *flags, stdin=b"x\n").code == 1
    assert run("to_nsq", *flags, "-producer-opt=auth_secret,wrong", stdin=b"x\n").code == 1
    assert run("to_nsq", *flags, "-producer-opt=auth_secret,sesame", stdin=b"x\n").code == 0
    assert run("nsq_tail", *flags, "-consumer-opt=auth_secret,sesame", "-n=1").out == b"x\n"


@pytest.mark.upstream_bug("nsq_to_file alone ignores consumer options that it does not know")
def test_nsq_to_file_with_an_unknown_consumer_option(tool, node, topic, tmp_path):
    odd = tool(
        "nsq_to_file",
        "-topic=" + topic,
        "-nsqd-tcp-address=" + node.tcp,
        f"-output-dir={tmp_path}",
        "-consumer-opt=no_such_option,1",
    )
    wait_until(lambda: odd.code == 2 or node.topic(topic) and node.clients(topic, "nsq_to_file"), 5)
    assert files(tmp_path) == {}
