"""What the publisher and the worker need to reach the cluster."""

import os
import ssl
from pathlib import Path

TOPIC = os.environ.get("TOPIC", "emails")
CHANNEL = "send"

GATEWAYS = os.environ["GATEWAYS"].split(",")
CA_FILE = os.environ["CA_FILE"]
# The file may end in a newline, which is not a part of the secret.
SECRET = Path(os.environ["SECRET_FILE"]).read_text().strip()

CONNECTION = {
    "tls_v1": True,
    # With its own ssl_version, pynsq does not check the host name in the certificate.
    "tls_options": {"ca_certs": CA_FILE, "ssl_version": ssl.PROTOCOL_TLS_CLIENT},
    "auth_secret": SECRET,
}
