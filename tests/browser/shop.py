"""Queues with something wrong, for the pages to show."""

import json

from cluster import Consumer, wait

POLICIES = """[[policy]]
topic = "orders"
retention = "1h"

[[policy]]
topic = "mails"
channel = "smtp"
max_attempts = 1
"""

ODD = "<script>document.title = 'run'</script><img src=x onerror=alert(1)> \"' &amp; \u202e"


def fill(cluster):
    """Gives each node the same queues.

    - orders/billing: 10 messages. The consumer `fast` has finished 6, `slow` has finished 1 and holds 1.
    - orders/audit: 10 messages, and no consumer.
    - mails/smtp: 2 dead letters.
    - alerts/pager: nothing.
    """
    cluster.set_policies(POLICIES)
    for number, node in enumerate(cluster.nodes):
        node.create("orders", "billing", "audit")
        node.create("mails", "smtp")
        node.create("alerts", "pager")
        orders = [json.dumps({"order": 10 * number + index, "items": ["tea"]}) for index in range(10)]
        fast = Consumer(node, "orders", "billing", 6, client_id="fast", hostname="shop-1", user_agent="go-nsq/1.1.0")
        node.publish("orders", *orders[:6])
        fast.take(6)
        fast.send("RDY 0")
        wait(lambda node=node: node.channel("orders", "billing")["clients"][0]["ready_count"] == 0, "fast rests")
        slow = Consumer(node, "orders", "billing", 1, client_id="slow", hostname="shop-2", user_agent=ODD)
        node.publish("orders", *orders[6:])
        slow.take(1)
        smtp = Consumer(node, "mails", "smtp", 2, client_id="mailer")
        node.publish("mails", f"to ann{number}", f"to joe{number}")
        smtp.take(2, "REQ {} 0")
        cluster.consumers += [fast, slow, smtp]
    for topic in "alerts", "orders", "mails", "mails.smtp.dead":
        cluster.wait_for_topic(topic)
    wait(lambda: all(node.topics()["mails.smtp.dead"]["depth"] == 2 for node in cluster.nodes), "all letters are dead")
