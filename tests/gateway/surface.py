"""Every name of the gateway that the cases use.  A renamed flag or route changes here only."""

# --- flags of a node
TCP_ADDRESS = "gateway-tcp-address"  # clients of the whole cluster, protocol V2
HTTP_ADDRESS = "gateway-http-address"  # /lookup that names the gateway; messages over HTTP
BROADCAST_PORT = "gateway-broadcast-tcp-port"  # TCP port in that /lookup, if a load balancer has another one

# --- messages over HTTP, at every HTTP port of every node
TAKE = "/message/take"  # ?topic= &channel= [&count= &wait= &timeout= &format=raw]
FINISH = "/message/finish"  # ?receipt=, or one receipt a line in the body
REQUEUE = "/message/requeue"  # the same, and [&delay=]
TOUCH = "/message/touch"  # the same

# --- errors of these requests
NOT_IN_FLIGHT = "NOT_IN_FLIGHT"  # 404: finished, requeued, timed out, or delivered again
BAD_RECEIPT = "INVALID_RECEIPT"  # 400: not a receipt
COUNT_MAX = 100

# --- headers of &format=raw
RAW_RECEIPT, RAW_ATTEMPTS = "x-nsq-receipt", "x-nsq-attempts"
