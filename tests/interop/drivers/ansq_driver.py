"""ansq (asyncio). It cannot AUTH: after a successful AUTH it still refuses to send anything else."""

import asyncio
import logging
import sys

import ansq
from ansq.tcp.types import ConnectionFeatures, ConnectionOptions
from common import config, decide, emit, emit_msg, op_bodies, read_commands

cfg = config()
logging.basicConfig(stream=sys.stderr, level=logging.INFO)


def options():
    f = {}
    if cfg.get("heartbeat_s"):
        f["heartbeat_interval"] = int(cfg["heartbeat_s"] * 1000)
    if cfg.get("msg_timeout_ms"):
        f["msg_timeout"] = cfg["msg_timeout_ms"]
    return ConnectionOptions(features=ConnectionFeatures(**f))


async def consumer(commands):
    behave, held, tasks = cfg["behave"], [], set()
    r = await ansq.create_reader(
        cfg["topic"],
        cfg["channel"],
        nsqd_tcp_addresses=cfg["nsqd"],
        lookupd_http_addresses=cfg["lookupd"],
        lookupd_poll_interval=int(cfg["poll_s"] * 1000),
        lookupd_poll_jitter=0.1,
        connection_options=options(),
    )
    for c in r.connections:
        await c.rdy(cfg["max_in_flight"])
    emit("ready")

    async def handle(m):
        emit_msg(m.id, m.attempts, m.body)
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
    await r.close()
    task.cancel()


async def producer(commands):
    w = await ansq.create_writer(nsqd_tcp_addresses=cfg["nsqd"], connection_options=options())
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
                r = await asyncio.wait_for(w.dpub(c["topic"], op_bodies(c), c["delay_ms"]), 10)
            if r is not None and r.is_ok:
                emit("ok", n=c["n"])
            else:
                emit("err", n=c["n"], error=str(r))
        except Exception as e:
            emit("err", n=c["n"], error=f"{type(e).__name__} {e}")
    await w.close()


async def main():
    loop, commands = asyncio.get_running_loop(), asyncio.Queue()
    read_commands(lambda c: loop.call_soon_threadsafe(commands.put_nowait, c))
    await (consumer if cfg["role"] == "consumer" else producer)(commands)
    emit("closed")


asyncio.run(main())
