"""The results of one outage, real and simulated, and whether they agree."""

from collections.abc import Sequence
from dataclasses import dataclass

from steady_load import Message

FACTOR = 2
# Seconds. A smaller difference depends on the processor, which the simulator does not model.
TOLERANCE = 1.0


@dataclass
class Results:
    """The fields have their names from the simulator's JSON."""

    lost: int
    delivered_twice: int
    publisher_wait_s: float
    message_wait_s: float


def observed(messages: Sequence[Message]) -> Results:
    results = Results(lost=0, delivered_twice=0, publisher_wait_s=0, message_wait_s=0)
    for message in messages:
        assert message.acknowledged is not None
        results.publisher_wait_s = max(results.publisher_wait_s, message.acknowledged - message.first_attempt)
        if message.deliveries:
            results.message_wait_s = max(results.message_wait_s, message.deliveries[0] - message.acknowledged)
        if len(message.deliveries) > 1:
            results.delivered_twice += 1
        if message.fins == 0:
            results.lost += 1
    return results


def waits_agree(one: float, other: float) -> bool:
    return abs(one - other) <= TOLERANCE or max(one, other) <= FACTOR * min(one, other)


@dataclass
class Comparison:
    title: str
    real: Results
    simulated: Results
    # With one message in flight at each node, it is a matter of luck whether there is a duplicate.
    compares_duplicates: bool
    compares_message_wait: bool

    def disagreements(self) -> list[str]:
        found = []
        if (self.real.lost > 0) != (self.simulated.lost > 0):
            found.append("loss")
        if self.compares_duplicates and (self.real.delivered_twice > 0) != (self.simulated.delivered_twice > 0):
            found.append("presence of duplicates")
        if not waits_agree(self.real.publisher_wait_s, self.simulated.publisher_wait_s):
            found.append("publisher's wait")
        if self.compares_message_wait and not waits_agree(self.real.message_wait_s, self.simulated.message_wait_s):
            found.append("message's wait")
        return found

    def row(self) -> str:
        real, simulated = self.real, self.simulated
        return table_row(
            self.title,
            f"{real.lost} / {simulated.lost}",
            f"{real.delivered_twice} / {simulated.delivered_twice}",
            f"{real.publisher_wait_s:.1f} / {simulated.publisher_wait_s:.1f} s",
            f"{real.message_wait_s:.1f} / {simulated.message_wait_s:.1f} s",
            "no" if self.disagreements() else "yes",
        )


def table_row(title: str, *cells: str) -> str:
    return f"| {title:<42} | {' | '.join(f'{cell:>16}' for cell in cells)} |"


def table_head() -> str:
    titles = ["Lost", "Delivered twice", "Publisher's wait", "Message's wait", "Agree"]
    rule = table_row("-" * 42, *["-" * 15 + ":"] * len(titles))
    return f"{table_row('Outage (real / simulated)', *titles)}\n{rule}"
