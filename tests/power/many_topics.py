"""Many quiet topics, whose syncs go through the shared log. Some are deleted and made again."""

import itertools
import random
from collections.abc import Sequence

from harness.ledger import Ledger, Queue
from harness.node import Node

COUNT = 200
RENEWED_COUNT = 20
CHANNEL = "c"
PADDING = 50

QUEUES: list[Queue] = [(f"m{number}", CHANNEL) for number in range(COUNT)]


class ManyTopics:
    def __init__(self, ledger: Ledger, nodes: Sequence[Node]) -> None:
        self._ledger = ledger
        self._nodes = nodes
        self._random = random.Random(2)
        self._renewed = itertools.cycle(QUEUES[:RENEWED_COUNT])

    def publish_to_any(self) -> None:
        """Publishes to a topic that stays."""
        topic, _ = self._random.choice(QUEUES[RENEWED_COUNT:])
        self._publish(topic, self._random.choice(self._nodes))

    def renew_next(self) -> None:
        """Deletes a topic while the shared log has entries of its files, and makes files of the same names."""
        queue = next(self._renewed)
        self._fill(queue)
        for message in list(self._ledger.messages.values()):
            if message.topic == queue[0]:
                self._ledger.finish(queue, message)
        for node in self._nodes:
            node.ask("POST", "/topic/delete", topic=queue[0])
        self._fill(queue)

    def _fill(self, queue: Queue) -> None:
        for node in self._nodes:
            node.create(*queue)
            # The first sync of a file is direct, and the second is shared.
            for _ in range(2):
                self._publish(queue[0], node)

    def _publish(self, topic: str, node: Node) -> None:
        with self._ledger.sending([self._ledger.new_message(topic, PADDING, node.name)], node.name) as bodies:
            node.ask("POST", "/pub", bodies[0], topic=topic)
