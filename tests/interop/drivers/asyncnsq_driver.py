"""asyncnsq 1.2.1 (asyncio)."""

import asyncio
import logging
import sys

import asyncnsq
import common
from common import config, decide, emit, emit_msg, op_bodies, read_commands

cfg = config()
logging.basicConfig(stream=sys.stderr, level=logging.INFO)
sys.stdout, _events = sys.stderr, sys.stdout  # the library prints to stdout
common.sys = type("S", (), {"stdout": _events, "argv": sys.argv, "stdin": sys.stdin})


def options():
    o = {}
    if cfg.get("heartbeat_s"):
        o["heartbeat_interval"] = int(cfg["heartbeat_s"] * 1000)
    for k in ("snappy", "deflate"):
        if cfg.get(k):
            o[k] = True
    if cfg.get("auth"):
        o["auth_secret"] = cfg["auth"]
    return o


async def consumer(commands):
    behave, held, tasks = cfg["behave"], [], set()
    if cfg["lookupd"]:
        hosts = [tuple(a.split(":")) for a in cfg["lookupd"]]
        r = await asyncnsq.create_reader(lookupd_http_addresses=hosts, max_in_flight=cfg["max_in_flight"])
    else:
        r = await asyncnsq.create_reader(
            nsqd_tcp_addresses=cfg["nsqd"], max_in_flight=cfg["max_in_flight"], **options()
        )
    await r.subscribe(cfg["topic"], cfg["channel"])
    emit("ready")

    async def handle(m):
        emit_msg(m.message_id, m.attempts, m.body)
        what = decide(behave, m.attempts, m.body)
        if what == "fin":
            await m.fin()
        elif what == "hold":
            held.append(m)
        elif what == "requeue":
            await m.req(behave.get("delay_ms", 0))
        elif what == "slow":
            await asyncio.sleep(behave["ms"] / 1000)
            await m.fin()
        elif what == "touch":
            for _ in range(behave["times"]):
                await asyncio.sleep(behave["every_ms"] / 1000)
                await m.touch()
            await asyncio.sleep(behave["every_ms"] / 1000)
            await m.fin()

    async def pump():
        async for m in r.messages():
            t = asyncio.create_task(handle(m))
            tasks.add(t)
            t.add_done_callback(tasks.discard)

    task = asyncio.create_task(pump())
    while True:
        c = await commands.get()
        if c["op"] == "release":
            behave["mode"] = "fin"
            for m in held:
                await m.fin()
            held.clear()
        elif c["op"] == "stop":
            break
    r.close()
    task.cancel()
    await asyncio.sleep(0.2)


async def producer(commands):
    host, port = cfg["nsqd"][0].split(":")
    w = await asyncnsq.create_writer(host=host, port=int(port), **options())
    emit("ready")
    while True:
        c = await commands.get()
        if c["op"] == "stop":
            break
        try:
            if c["op"] == "pub":
                r = await asyncio.wait_for(w.pub(c["topic"], op_bodies(c)), 10)
            elif c["op"] == "mpub":
                r = await asyncio.wait_for(w.mpub(c["topic"], *op_bodies(c)), 10)
            else:
                r = await asyncio.wait_for(w.dpub(c["topic"], c["delay_ms"], op_bodies(c)), 10)
            assert r == b"OK", r
            emit("ok", n=c["n"])
        except Exception as e:
            emit("err", n=c["n"], error=f"{type(e).__name__} {e}")
    w.close()
    await asyncio.sleep(0.2)


async def main():
    loop, commands = asyncio.get_running_loop(), asyncio.Queue()
    read_commands(lambda c: loop.call_soon_threadsafe(commands.put_nowait, c))
    await (consumer if cfg["role"] == "consumer" else producer)(commands)
    emit("closed")


asyncio.run(main())
