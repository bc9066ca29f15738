"""A consumer of ../../waits with pynsq's default settings. It has the arguments and the output of main.go."""

import sys

import nsq


def handle(message: nsq.Message) -> bool:
    print(message.body.decode(), flush=True)
    return True


nsq.Reader(sys.argv[1], sys.argv[2], lookupd_http_addresses=sys.argv[3:], message_handler=handle)
nsq.run()
