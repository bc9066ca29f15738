"""Publishes each line of its input as a job, over HTTPS."""

import sys
import time

from cluster import TOPIC, Cluster, Unavailable


def publish(cluster: Cluster, body: bytes) -> None:
    deadline = time.monotonic() + 60
    while True:
        try:
            cluster.post("/pub", {"topic": TOPIC}, body)
            return
        except Unavailable:
            if time.monotonic() > deadline:
                raise


def main() -> None:
    cluster = Cluster()
    for line in sys.stdin:
        if job := line.strip():
            publish(cluster, job.encode())
            print("published", job, flush=True)


if __name__ == "__main__":
    main()
