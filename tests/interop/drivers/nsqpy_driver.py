"""nsq-py 0.1.12 (blocking sockets). Its package is also called nsq, so it lives in a folder of its own."""

import logging
import queue
import sys
import threading
import time

from common import config, decide, emit, emit_msg, op_bodies, read_commands
from nsq import client as nsq_client
from nsq import reader as nsq_reader
from nsq.checker import ConnectionChecker
from nsq.response import Message

cfg = config()
logging.basicConfig(stream=sys.stderr, level=logging.INFO)


def options():
    o = {"timeout": 0.05, "connect_timeout": 5}
    if cfg.get("heartbeat_s"):
        o["heartbeat_interval"] = int(cfg["heartbeat_s"] * 1000)
    if cfg.get("msg_timeout_ms"):
        o["msg_timeout"] = cfg["msg_timeout_ms"]
    return o


def consumer(commands):
    behave, held, later = cfg["behave"], [], []
    r = nsq_reader.Reader(
        cfg["topic"].encode(),
        cfg["channel"].encode(),
        nsqd_tcp_addresses=cfg["nsqd"],
        lookupd_http_addresses=["http://" + a for a in cfg["lookupd"]],
        max_in_flight=cfg["max_in_flight"],
        **options(),
    )
    checker = ConnectionChecker(r, interval=cfg["poll_s"])
    checker.daemon = True
    checker.start()
    emit("ready")
    while True:
        try:
            c = commands.get_nowait()
            if c["op"] == "release":
                behave["mode"] = "fin"
                for m in held:
                    m.fin()
                held.clear()
            elif c["op"] == "stop":
                break
        except queue.Empty:
            pass
        now = time.monotonic()
        for item in [i for i in later if i[0] <= now]:
            later.remove(item)
            item[1]()
        for m in r.read():
            if not isinstance(m, Message):
                continue
            emit_msg(m.id, m.attempts, m.body)
            what = decide(behave, m.attempts, m.body)
            if what == "fin":
                m.fin()
            elif what == "hold":
                held.append(m)
            elif what == "requeue":
                m.req(behave.get("delay_ms", 0))
            elif what == "slow":
                later.append((now + behave["ms"] / 1000, m.fin))
            elif what == "touch":
                for i in range(behave["times"]):
                    later.append((now + behave["every_ms"] * (i + 1) / 1000, m.touch))
                later.append((now + behave["every_ms"] * (behave["times"] + 1) / 1000, m.fin))
    checker.stop()
    for c in r.connections():
        r.remove(c)


def producer(commands):
    w = nsq_client.Client(nsqd_tcp_addresses=cfg["nsqd"], **options())
    emit("ready")
    idle = threading.Event()
    while True:
        try:
            c = commands.get_nowait()
        except queue.Empty:
            w.read()  # answers heartbeats
            idle.wait(0.005)
            continue
        if c["op"] == "stop":
            break
        try:
            if c["op"] == "pub":
                rs = w.pub(c["topic"].encode(), op_bodies(c))
            else:
                rs = w.mpub(c["topic"].encode(), *op_bodies(c))
            assert rs and all(r.data == b"OK" for r in rs), rs
            emit("ok", n=c["n"])
        except Exception as e:
            emit("err", n=c["n"], error=f"{type(e).__name__} {e}")
    for c in w.connections():
        w.remove(c)


commands = queue.Queue()
read_commands(commands.put)
(consumer if cfg["role"] == "consumer" else producer)(commands)
emit("closed")
