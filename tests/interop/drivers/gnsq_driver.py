"""gnsq (gevent)."""

from gevent import monkey

# This must come before anything imports ssl or socket.
monkey.patch_all()

import json  # noqa: E402
import logging  # noqa: E402
import ssl  # noqa: E402
import sys  # noqa: E402

import gevent  # noqa: E402
import gnsq  # noqa: E402
from common import config, decide, emit, emit_msg, op_bodies  # noqa: E402
from gevent.fileobject import FileObjectThread  # noqa: E402

cfg = config()
logging.basicConfig(stream=sys.stderr, level=logging.DEBUG)


def conn_options():
    o = {}
    if cfg.get("heartbeat_s"):
        o["heartbeat_interval"] = int(cfg["heartbeat_s"])
    if cfg.get("tls"):
        o["tls_v1"] = True
        o["tls_options"] = {"ca_certs": cfg["tls"]["ca"], "cert_reqs": ssl.CERT_REQUIRED}
    for k in ("snappy", "deflate"):
        if cfg.get(k):
            o[k] = True
    if cfg.get("auth"):
        o["auth_secret"] = cfg["auth"].encode()
    return o


def consumer():
    behave, held = cfg["behave"], []
    c = gnsq.Consumer(
        cfg["topic"],
        cfg["channel"],
        nsqd_tcp_addresses=cfg["nsqd"],
        lookupd_http_addresses=["http://" + a for a in cfg["lookupd"]],
        max_in_flight=cfg["max_in_flight"],
        lookupd_poll_interval=cfg["poll_s"],
        max_tries=10,
        requeue_delay=0,
        max_backoff_duration=cfg.get("max_backoff_s", 128),
        **conn_options(),
    )

    def handler(consumer, message):
        emit_msg(message.id, message.attempts, message.body)
        what = decide(behave, message.attempts, message.body)
        if what == "fin":
            return
        if what == "fail":
            raise RuntimeError("the handler fails on purpose")
        message.enable_async()
        if what == "hold":
            held.append(message)
        elif what == "requeue":
            message.requeue(behave.get("delay_ms", 0), backoff=False)
        elif what == "slow":
            gevent.spawn_later(behave["ms"] / 1000, message.finish)
        elif what == "touch":
            for i in range(behave["times"]):
                gevent.spawn_later(behave["every_ms"] * (i + 1) / 1000, message.touch)
            gevent.spawn_later(behave["every_ms"] * (behave["times"] + 1) / 1000, message.finish)

    c.on_message.connect(handler, weak=False)
    c.start(block=False)
    emit("ready")

    def command(cmd):
        if cmd["op"] == "release":
            behave["mode"] = "fin"
            for m in held:
                m.finish()
            held.clear()
        elif cmd["op"] == "stop":
            c.close()
            c.join(3)
            return True

    return command


def producer():
    p = gnsq.Producer(nsqd_tcp_addresses=cfg["nsqd"], max_backoff_duration=1, **conn_options())
    p.start()
    emit("ready")

    def command(c):
        if c["op"] == "stop":
            p.close()
            p.join(3)
            return True
        try:
            if c["op"] == "pub":
                p.publish(c["topic"], op_bodies(c), timeout=5)
            elif c["op"] == "mpub":
                p.multipublish(c["topic"], op_bodies(c), timeout=5)
            elif c["op"] == "dpub":
                p.publish(c["topic"], op_bodies(c), defer=c["delay_ms"], timeout=5)
            emit("ok", n=c["n"])
        except Exception as e:
            emit("err", n=c["n"], error=f"{type(e).__name__} {e}")

    return command


command = consumer() if cfg["role"] == "consumer" else producer()
for line in FileObjectThread(sys.stdin.buffer, "rb"):
    if command(json.loads(line)):
        break
emit("closed")
