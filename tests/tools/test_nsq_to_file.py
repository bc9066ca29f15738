"""nsq_to_file: an archive of topics.  Nothing finished may be missing from it, whatever happens."""

import os
import re
import shutil
import signal
import socket
import time

import pytest
from harness import unique, wait_until
from toolkit import PORTS, files, freeze, records

SYNC = "-sync-interval=100ms"


@pytest.fixture
def out(tmp_path):
    return str(tmp_path / "out")


@pytest.fixture
def work(tmp_path):
    return str(tmp_path / "work")


@pytest.fixture
def archive(tool, node, topic, out):
    """archive(*flags) starts the tool on a channel that exists, and waits until it is connected.
    File names are <TOPIC><REV>.log unless flags say otherwise."""

    def start(*flags):
        node.create(topic, "nsq_to_file")
        new = tool(
            "nsq_to_file",
            "-topic=" + topic,
            "-nsqd-tcp-address=" + node.tcp,
            "-output-dir=" + out,
            SYNC,
            "-filename-format=<TOPIC><REV>.log",
            *flags,
        )
        node.wait_clients(topic, "nsq_to_file")
        return new

    return start


@pytest.fixture
def write(node, topic):
    """write(*bodies) publishes and waits until the archive has finished them."""
    sent = []

    def go(*bodies):
        finished = node.finished(topic, "nsq_to_file") + len(bodies)
        node.publish(topic, *bodies)
        sent.extend(bodies)
        node.wait_done(topic, "nsq_to_file", len(sent), finished=finished)

    return go


def moments(form):
    """Texts that a clock read during a test may give: those of now and of 20 s ago."""
    return {time.strftime(form, time.localtime(time.time() - ago)) for ago in range(20)}


# --- names


def test_default_name_is_topic_short_host_and_hour(tool, node, topic, out):
    node.publish(topic, "x")
    tool("nsq_to_file", "-topic=" + topic, "-nsqd-tcp-address=" + node.tcp, "-output-dir=" + out, SYNC)
    [name] = wait_until(lambda: os.path.isdir(out) and files(out), 5)
    host = socket.gethostname().split(".")[0]
    assert name in {f"{topic}.{host}.{hour}.log" for hour in moments("%Y-%m-%d_%H")}


def test_every_placeholder_of_the_name(archive, write, topic, out):
    tool = archive(
        "-filename-format=<TOPIC>/<HOST>/<PID>/<DATETIME><REV>.txt",
        "-datetime-format=%Y",
        "-host-identifier=rack7-<SHORT_HOST>",
        "-rotate-size=1000",
    )
    write("x")
    host = "rack7-" + socket.gethostname().split(".")[0]
    assert list(files(out)) == [f"{topic}/{host}/{tool.pid}/{time.strftime('%Y')}-000000.txt"]


def test_datetime_format_takes_strftime_directives(archive, write, out):
    form = "%Y%m%d-%H%M%S %y %b %B %a %A %I%p %z %%"
    archive("-filename-format=<DATETIME>.log", "-datetime-format=" + form, "-skip-empty-files")
    write("x")
    [name] = files(out)
    assert name.removesuffix(".log") in moments(form)


def test_a_new_datetime_starts_a_new_file(archive, write, out):
    archive("-filename-format=<DATETIME>.log", "-datetime-format=%S", "-skip-empty-files")
    write("first")
    [name] = files(out)
    wait_until(lambda: time.strftime("%S") != name[:2], 2)
    write("second")
    assert records(out, name) == [b"first"] and len(files(out)) == 2


def test_revision_is_left_out_when_nothing_can_need_one(archive, write, topic, out):
    archive()
    write("x")
    assert list(files(out)) == [topic + ".log"]


@pytest.mark.either("an endless wait, or an error at the start; in no case does it take messages")
def test_rotation_needs_a_revision_in_the_name(tool, node, topic, out):
    node.create(topic, "nsq_to_file")
    node.publish(topic, "x")
    bad = tool(
        "nsq_to_file",
        "-topic=" + topic,
        "-nsqd-tcp-address=" + node.tcp,
        "-output-dir=" + out,
        "-filename-format=<TOPIC>.log",
        "-rotate-size=10",
    )
    wait_until(lambda: "<REV>" in bad.err, 5)
    assert node.channel(topic, "nsq_to_file")["depth"] == 1


# --- content


def test_writes_each_body_with_a_newline(archive, write, topic, out):
    archive()
    for body in (b"one", b"\xff\x00", b"a\nb"):
        write(body)
    with open(os.path.join(out, topic + ".log"), "rb") as file:
        assert file.read() == b"one\n\xff\x00\na\nb\n"


def test_appends_to_the_file_of_an_earlier_run(archive, write, out):
    first = archive()
    write("a")
    assert first.stop() == 0
    archive()
    write("b")
    assert len(files(out)) == 1 and records(out) == [b"a", b"b"]


def test_one_file_per_topic(tool, node, out):
    topics = [unique("a"), unique("b")]
    for topic in topics:
        node.publish(topic, "in " + topic)
    tool(
        "nsq_to_file",
        *["-topic=" + topic for topic in topics],
        "-nsqd-tcp-address=" + node.tcp,
        "-output-dir=" + out,
        "-filename-format=<TOPIC>.log",
        SYNC,
    )
    wait_until(lambda: os.path.isdir(out) and len(files(out)) == 2 and len(records(out)) == 2, 5)
    for topic in topics:
        assert records(out, topic + ".log") == [b"in " + topic.encode()]


def test_gzip_files_unpack_to_the_records(archive, write, topic, out):
    tool = archive("-gzip")
    write(*range(100))
    assert list(files(out)) == [topic + "-000000.log.gz"]
    assert sorted(map(int, records(out))) == list(range(100)), "readable while it is still being written"
    assert tool.stop() == 0
    assert sorted(map(int, records(out))) == list(range(100))


@pytest.mark.parametrize("flags, exists", [((), True), (("-skip-empty-files",), False)], ids=["default", "skip"])
def test_skip_empty_files_decides_about_a_file_without_messages(archive, out, topic, flags, exists):
    tool = archive(*flags)
    if exists:
        wait_until(lambda: os.path.isdir(out) and files(out) == {topic + ".log": 0}, 5)
    else:
        time.sleep(0.5)  # five times the interval after which an empty file would be there
        assert not os.path.isdir(out) or files(out) == {}
    assert tool.stop() == 0


# --- rotation


def test_rotate_size_starts_a_new_file_once_a_file_is_larger(archive, write, topic, out):
    archive("-rotate-size=10")
    for body in ("12345678", "9", "next", "x" * 30, "last"):
        write(body)
    assert [records(out, f"{topic}-00000{i}.log") for i in range(3)] == [
        [b"12345678", b"9"],
        [b"next", b"x" * 30],
        [b"last"],
    ]


def test_rotate_interval_starts_a_new_file(archive, write, topic, out):
    archive("-rotate-interval=300ms", "-skip-empty-files")
    write("a")
    time.sleep(0.4)  # the interval itself
    write("b")
    assert [records(out, f"{topic}-00000{i}.log") for i in range(2)] == [[b"a"], [b"b"]]


@pytest.mark.parametrize(
    "flags, suffix", [(("-gzip",), ".log.gz"), (("-rotate-interval=1h",), ".log")], ids=["gzip", "rotate-interval"]
)
def test_never_writes_into_a_file_that_exists(archive, write, topic, out, flags, suffix):
    os.makedirs(out)
    taken = os.path.join(out, topic + "-000000" + suffix)
    with open(taken, "w") as file:
        file.write("precious")
    archive(*flags)
    write("x")
    with open(taken) as file:
        assert file.read() == "precious"
    assert records(out, topic + "-000001*") == [b"x"]


# --- work-dir


def test_work_dir_holds_a_file_until_it_is_finished(archive, write, topic, out, work):
    tool = archive("-work-dir=" + work, "-rotate-size=10")
    write("12345")
    assert files(work) == {topic + "-000000.log": 6} and files(out) == {}
    write("678901")
    wait_until(lambda: files(out) == {topic + "-000000.log": 13}, 5)
    write("next")
    assert files(work) == {topic + "-000001.log": 5}
    assert tool.stop() == 0
    assert files(out) == {topic + "-000000.log": 13, topic + "-000001.log": 5} and files(work) == {}


def test_a_finished_file_never_replaces_another(archive, write, topic, out, work):
    """Somebody else made a file of that name after this one was begun."""
    tool = archive("-work-dir=" + work)
    write("mine")
    with open(os.path.join(out, topic + "-000000.log"), "w") as file:
        file.write("precious\n")
    assert tool.stop() == 0
    assert records(out, topic + "-000000.log") == [b"precious"]
    assert records(out, topic + "-000001.log") == [b"mine"]


@pytest.mark.upstream_bug("with -work-dir the first message after SIGHUP ends the program with 'file already closed'")
def test_hangup_with_work_dir_hands_over_the_file(archive, write, node, topic, out, work):
    tool = archive("-work-dir=" + work)
    write("before")
    tool.send(signal.SIGHUP)
    wait_until(lambda: files(out) == {topic + "-000000.log": 7}, 5)
    node.publish(topic, "after")
    wait_until(lambda: tool.code == 1 and "already closed" in tool.err or records(work) == [b"after"], 5)


# --- signals, crashes


def test_hangup_reopens_the_file_for_logrotate(archive, write, topic, out):
    tool = archive()
    write("old")
    path = os.path.join(out, topic + ".log")
    os.rename(path, path + ".1")
    write("still old")
    tool.send(signal.SIGHUP)
    wait_until(lambda: not tool.has_open(path + ".1"), 5)
    write("new")
    assert records(out, "*.1") == [b"old", b"still old"] and records(out, "*.log") == [b"new"]


def test_hangup_starts_a_new_gzip_file(archive, write, topic, out):
    tool = archive("-gzip")
    write("a")
    tool.send(signal.SIGHUP)
    wait_until(lambda: not tool.has_open(os.path.join(out, topic + "-000000.log.gz")), 5)
    write("b")
    assert [records(out, f"{topic}-00000{i}.log.gz") for i in range(2)] == [[b"a"], [b"b"]]


@pytest.mark.parametrize("sig", [signal.SIGTERM, signal.SIGINT], ids=["TERM", "INT"])
def test_a_signal_ends_it_with_everything_written(archive, node, topic, out, sig):
    """In the middle of a stream: what was finished is in the file, the rest is still on the node.
    A message that the node sends while it is told to stop may be left in flight."""
    tool = archive("-max-in-flight=50")
    node.publish(topic, *range(20000))
    wait_until(lambda: os.path.isdir(out) and sum(files(out).values()) > 1000, 5)
    assert tool.stop(sig) == 0
    channel = node.wait_channel(topic, "nsq_to_file", message_count=20000, client_count=0)
    written = [int(line) for line in records(out)]
    assert len(written) == len(set(written)) and channel["in_flight_count"] <= 2
    assert 0 <= 20000 - channel["depth"] - len(written) <= channel["in_flight_count"]


def test_kill_9_loses_nothing(archive, node, topic, out):
    """It is frozen in the middle of a stream and then killed; the next run writes what is missing."""
    flags = ("-consumer-opt=msg_timeout,1s", "-max-in-flight=500")
    first = archive(*flags)
    node.publish(topic, *[f"<{i}>" for i in range(5000)])
    wait_until(lambda: os.path.isdir(out) and sum(files(out).values()) > 1000, 5)
    freeze(first.proc)
    node.publish(topic, *[f"<{i}>" for i in range(5000, 8000)])
    first.kill()
    archive(*flags)
    node.wait_done(topic, "nsq_to_file", 8000, timeout=20, finished=1)
    written = b"\n".join(records(out))  # a record may follow a torn one on its line: see the next test
    assert set(map(int, re.findall(rb"<(\d+)>", written))) == set(range(8000))


@pytest.mark.upstream_bug("the first record after a crash is written behind a torn one, on the same line")
def test_a_torn_last_line_does_not_spoil_the_next_record(archive, write, topic, out):
    os.makedirs(out)
    with open(os.path.join(out, topic + ".log"), "w") as file:
        file.write("whole\ntor")
    archive()
    write("next")
    assert records(out) in ([b"whole", b"tor", b"next"], [b"whole", b"tornext"], [b"whole", b"next"])


def test_a_message_is_finished_only_when_it_is_in_the_file(archive, node, topic, out):
    """One at a time, so that each look at the counters falls between two syncs somewhere."""
    archive("-max-in-flight=20")
    node.publish(topic, *range(5000))
    while True:
        clients = node.clients(topic, "nsq_to_file")
        finished = clients[0]["finish_count"] if clients else 0
        assert finished <= (len(records(out)) if os.path.isdir(out) else 0)
        if finished == 5000:
            break


@pytest.mark.skipif(not shutil.which("strace"), reason="needs strace")
def test_fsync_comes_before_the_finish(tool, node, topic, out, tmp_path):
    trace = str(tmp_path / "trace")
    node.publish(topic, "precious")
    tool(
        "nsq_to_file",
        "-topic=" + topic,
        "-nsqd-tcp-address=" + node.tcp,
        "-output-dir=" + out,
        SYNC,
        wrap=(
            "strace",
            "-D",
            "-f",
            "-s",
            "100",
            "-o",
            trace,
            "-e",  # -D: our child is the tool, not strace
            "trace=fsync,fdatasync,write,writev,pwrite64,sendto,sendmsg",
        ),
    )
    wait_until(lambda: (node.channel(topic, "nsq_to_file") or {}).get("clients"), 10)
    node.wait_done(topic, "nsq_to_file", 1)

    def calls():
        with open(trace, errors="replace") as file:
            return file.read().splitlines()

    wait_until(lambda: any("FIN " in line for line in calls()), 5)
    order = [word for line in calls() for word in ("precious", "sync(", "FIN ") if word in line]
    assert "sync(" in order[order.index("precious") : order.index("FIN ")], order


def test_a_folder_that_cannot_be_written_ends_it_and_finishes_nothing(tool, node, topic, tmp_path):
    (tmp_path / "file").write_text("not a folder")
    node.create(topic, "nsq_to_file")
    node.publish(topic, "x")
    bad = tool(
        "nsq_to_file",
        "-topic=" + topic,
        "-nsqd-tcp-address=" + node.tcp,
        "-output-dir=%s" % (tmp_path / "file" / "sub"),
        SYNC,
    )
    assert bad.wait(5) == 1
    channel = node.channel(topic, "nsq_to_file")
    assert channel["depth"] + channel["in_flight_count"] == 1


@pytest.mark.upstream_bug("it logs an error and then does nothing for ever; the other tools end with 1")
def test_a_named_node_that_is_down_at_the_start(tool, topic, out):
    late = tool("nsq_to_file", "-topic=" + topic, "-nsqd-tcp-address=" + PORTS.closed_address(), "-output-dir=" + out)
    wait_until(lambda: "refused" in late.err, 5)
    if late.running():
        assert late.stop() == 0
    else:
        assert late.code == 1


# --- finding topics


def test_archives_the_topic_of_every_node_found_by_lookup(tool, cluster, topic, out):
    cluster.spread(topic, "nsq_to_file", bodies="ab")
    tool("nsq_to_file", "-topic=" + topic, "-output-dir=" + out, SYNC, *cluster.consumer_flags)
    wait_until(lambda: os.path.isdir(out) and sorted(records(out)) == [b"a", b"a", b"b", b"b"], 10)


def test_topic_pattern_takes_matching_topics_also_those_that_come_later(tool, cluster, out):
    stem = unique("logs")
    cluster.spread(stem + ".web", bodies=["w"])
    cluster.spread("not" + stem, bodies=["n"])
    new = tool(
        "nsq_to_file",
        f"-topic-pattern=^{stem}[.]",
        "-topic-refresh=200ms",
        "-output-dir=" + out,
        SYNC,
        "-filename-format=<TOPIC>.log",
        *cluster.consumer_flags,
    )
    wait_until(lambda: os.path.isdir(out) and records(out) == [b"w", b"w"], 10)
    cluster.spread(stem + ".db", bodies=["d"])
    wait_until(lambda: sorted(records(out)) == [b"d", b"d", b"w", b"w"], 10)
    assert set(files(out)) == {stem + ".web.log", stem + ".db.log"}
    assert new.stop() == 0
