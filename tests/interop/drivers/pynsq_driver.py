"""pynsq (tornado)."""

import logging
import ssl
import sys
import threading

import nsq
import tornado.ioloop
from common import config, decide, emit, emit_msg, op_bodies, read_commands

cfg = config()
logging.basicConfig(stream=sys.stderr, level=logging.INFO)


def conn_options():
    o = {}
    if cfg.get("heartbeat_s"):
        o["heartbeat_interval"] = int(cfg["heartbeat_s"])
    if cfg.get("tls"):
        o["tls_v1"] = True
        o["tls_options"] = {"ca_certs": cfg["tls"]["ca"], "cert_reqs": ssl.CERT_REQUIRED}
    if cfg.get("auth"):
        o["auth_secret"] = cfg["auth"]
    return o


def consumer(loop):
    behave, held = cfg["behave"], []

    def handler(m):
        emit_msg(m.id, m.attempts, m.body)
        what = decide(behave, m.attempts, m.body)
        if what == "fin":
            return True
        if what == "fail":
            raise RuntimeError("the handler fails on purpose")
        m.enable_async()
        if what == "hold":
            held.append(m)
        elif what == "requeue":
            m.requeue(backoff=False, time_ms=behave.get("delay_ms", 0))
        elif what == "slow":
            loop.call_later(behave["ms"] / 1000, m.finish)
        elif what == "touch":
            for i in range(behave["times"]):
                loop.call_later(behave["every_ms"] * (i + 1) / 1000, m.touch)
            loop.call_later(behave["every_ms"] * (behave["times"] + 1) / 1000, m.finish)

    o = conn_options()
    if cfg.get("msg_timeout_ms"):
        o["msg_timeout"] = cfg["msg_timeout_ms"] / 1000
    reader = nsq.Reader(
        cfg["topic"],
        cfg["channel"],
        message_handler=handler,
        nsqd_tcp_addresses=cfg["nsqd"],
        lookupd_http_addresses=["http://" + a for a in cfg["lookupd"]],
        max_in_flight=cfg["max_in_flight"],
        lookupd_poll_interval=int(cfg["poll_s"]),
        lookupd_poll_jitter=0.1,
        max_tries=10,
        requeue_delay=0,
        max_backoff_duration=cfg.get("max_backoff_s", 128),
        **o,
    )

    def command(c):
        if c["op"] == "release":
            for m in held:
                m.finish()
            held.clear()
            behave["mode"] = "fin"
        elif c["op"] == "stop":
            reader.close()
            loop.call_later(0.3, done, loop)

    return command


def producer(loop):
    w = nsq.Writer(cfg["nsqd"], reconnect_interval=1.0, **conn_options())

    def watch():
        if any(c.connected() for c in w.conns.values()):
            emit("ready")
        else:
            loop.call_later(0.02, watch)

    loop.add_callback(watch)

    def command(c):
        if c["op"] == "stop":
            return done(loop)

        def answer(conn, data):
            if isinstance(data, Exception):
                emit("err", n=c["n"], error=str(data))
            else:
                emit("ok", n=c["n"])

        if c["op"] == "pub":
            w.pub(c["topic"], op_bodies(c), answer)
        elif c["op"] == "mpub":
            w.mpub(c["topic"], op_bodies(c), answer)
        elif c["op"] == "dpub":
            w.dpub(c["topic"], c["delay_ms"], op_bodies(c), answer)

    return command


def done(loop):
    emit("closed")
    loop.stop()


def main():
    loop = tornado.ioloop.IOLoop.current()
    command = consumer(loop) if cfg["role"] == "consumer" else producer(loop)
    read_commands(lambda c: loop.add_callback(command, c))
    if cfg["role"] == "consumer":
        loop.add_callback(emit, "ready")
    loop.start()


assert threading.current_thread() is threading.main_thread()
main()
