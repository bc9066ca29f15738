"""http_poster.py ADDRESSES TOPIC CHANNEL URL COUNT: takes messages over HTTP and posts them, COUNT at a time."""

import json
import random
import sys
import threading
import time
from http.client import HTTPException
from urllib.request import urlopen

addresses, topic, channel, url, count = sys.argv[1:]


def post(target, body=b""):
    with urlopen(target, body, timeout=30) as answer:
        return answer.read()


def work():
    while True:
        base = f"http://{random.choice(addresses.split(','))}/message"
        try:
            taken = json.loads(post(f"{base}/take?topic={topic}&channel={channel}&wait=5s&timeout=10s"))
            for message in taken["messages"]:
                post(url, message["body"].encode())
                post(f"{base}/finish?receipt={message['receipt']}")
        except (OSError, HTTPException) as error:
            print(base, error, file=sys.stderr)
            time.sleep(0.2)


for _ in range(int(count)):
    threading.Thread(target=work).start()
