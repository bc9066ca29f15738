"""pynsq_poster.py LOOKUPS TOPIC CHANNEL URL COUNT: posts each message to the URL, up to COUNT at a time."""

import asyncio
import sys

import nsq
from tornado.httpclient import AsyncHTTPClient

lookups, topic, channel, url, count = sys.argv[1:]


async def post(message):
    await AsyncHTTPClient().fetch(url, method="POST", body=message.body)
    return True


async def main():
    AsyncHTTPClient.configure(None, max_clients=int(count))
    nsq.Reader(
        topic,
        channel,
        message_handler=post,
        lookupd_http_addresses=lookups.split(","),
        lookupd_poll_interval=1,
        max_in_flight=int(count),
        max_tries=0,
    )
    await asyncio.Event().wait()


asyncio.run(main())
