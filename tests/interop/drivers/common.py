"""What the Python client drivers share.

A driver is started with one JSON argument and talks JSON lines: commands on stdin, events on
stdout. All drivers (also js/, rust-client/, go-client/) speak the same language:

config  role consumer|producer, topic, channel, nsqd [host:port], lookupd [host:port],
        max_in_flight, poll_s, heartbeat_s, msg_timeout_ms, tls {ca}, snappy, deflate, auth,
        max_backoff_s, behave {mode, ...}
behave  fin                       finish at once
        hold                      keep (bodies that start with "warm" are finished); op release finishes
        requeue until delay_ms    REQ without back-off while attempts < until, then finish
        fail until                a handler failure (library's own back-off) while attempts < until
        ignore until              no answer while attempts < until, then finish
        touch every_ms times      TOUCH, then finish
        slow ms                   finish after ms
events  ready, msg {id attempts len sha1 body t}, ok {n}, err {n error}, closed, log
ops     {op: pub, n, topic, body(b64)} {op: mpub, n, topic, bodies} {op: dpub, n, topic, body, delay_ms}
        {op: release} {op: stop}
"""

import base64
import hashlib
import json
import sys
import threading
import time

_lock = threading.Lock()


def emit(ev, **kw):
    kw["ev"] = ev
    with _lock:
        sys.stdout.write(json.dumps(kw) + "\n")
        sys.stdout.flush()


def emit_msg(mid, attempts, body):
    text = body.decode("utf-8", "replace") if len(body) <= 300 else ""
    emit(
        "msg",
        id=mid.decode() if isinstance(mid, bytes) else mid,
        attempts=attempts,
        len=len(body),
        sha1=hashlib.sha1(body).hexdigest(),
        body=text,
        t=time.time(),
    )


def config():
    c = json.loads(sys.argv[1])
    c.setdefault("behave", {"mode": "fin"})
    c.setdefault("max_in_flight", 1)
    c.setdefault("poll_s", 1)
    c.setdefault("nsqd", [])
    c.setdefault("lookupd", [])
    return c


def op_bodies(cmd):
    if cmd["op"] == "mpub":
        return [base64.b64decode(b) for b in cmd["bodies"]]
    return base64.b64decode(cmd["body"])


def read_commands(handle):
    """Call handle(cmd) for each line of stdin, from a thread of its own; EOF means stop."""

    def loop():
        for line in sys.stdin:
            handle(json.loads(line))
        handle({"op": "stop"})

    t = threading.Thread(target=loop, daemon=True)
    t.start()
    return t


def decide(behave, attempts, body):
    """-> fin | hold | requeue | fail | ignore | touch | slow for this delivery."""
    mode = behave["mode"]
    if mode in ("requeue", "fail", "ignore"):
        only = behave.get("only")
        if only and not body.startswith(only.encode()):
            return "fin"
        return mode if attempts < behave["until"] else "fin"
    if mode == "hold" and body.startswith(b"warm"):
        return "fin"
    return mode
