"""What publishers were promised, and what consumers got.

Threads only append to lists and set single entries, which needs no lock.
"""

import itertools
import time
from collections import defaultdict
from dataclasses import dataclass, field
from pathlib import Path

from steps import expect, say, wait_for

# The longest time from a publish to its first delivery during a rolling update.
DELAY_MAX = 2.0


@dataclass
class Message:
    number: int
    body_bytes: int
    sent_at: float = field(default_factory=time.time)
    is_acknowledged: bool = False
    # The times of its deliveries, by channel.
    deliveries: dict[str, list[float]] = field(default_factory=lambda: defaultdict(list))

    def body(self) -> bytes:
        word = f"{self.number} ".encode()
        return word * (self.body_bytes // len(word))

    def delay(self, channel: str) -> float:
        return self.deliveries[channel][0] - self.sent_at


class Ledger:
    def __init__(self, channels: list[str]) -> None:
        self.channels = channels
        self.numbers = itertools.count()
        self.messages: dict[int, Message] = {}
        self.strangers: list[bytes] = []

    def new_message(self, body_bytes: int) -> Message:
        message = Message(next(self.numbers), body_bytes)
        self.messages[message.number] = message
        return message

    def receive(self, channel: str, body: bytes) -> None:
        number = body.partition(b" ")[0]
        message = self.messages.get(int(number)) if number.isdigit() else None
        if message is None or message.body() != body:
            self.strangers.append(body[:100])
        else:
            message.deliveries[channel].append(time.time())

    def acknowledged(self, since: float = 0) -> list[Message]:
        return [it for it in list(self.messages.values()) if it.is_acknowledged and it.sent_at >= since]

    def expect_progress(self, count: int = 100) -> None:
        """Waits until that many more messages are acknowledged."""
        began = time.time()
        wait_for(f"{count} more messages are acknowledged", lambda: len(self.acknowledged(began)) >= count)

    def expect_all_delivered(self) -> list[Message]:
        """Waits until each channel has every message that is acknowledged by now. Returns these messages."""
        promised = self.acknowledged()

        def has_all() -> bool:
            for channel in self.channels:
                missing = [it.number for it in promised if not it.deliveries[channel]]
                expect(not missing, f"{channel} lacks {len(missing)} of {len(promised)}, such as {missing[:5]}")
            return True

        wait_for("all acknowledged messages are delivered", has_all)
        expect(not self.strangers, f"consumers got bodies that nobody has published: {self.strangers[:5]}")
        return promised

    def expect_no_delay(self, since: float, channels: list[str]) -> None:
        """Checks the messages that were published from `since` on."""
        messages = [it for it in self.expect_all_delivered() if it.sent_at >= since]
        for channel in channels:
            worst = max(messages, key=lambda it: it.delay(channel))
            sent_at = time.strftime("%T", time.localtime(worst.sent_at))
            text = f"{channel}: the slowest of {len(messages)} messages took {worst.delay(channel):.2f} s"
            expect(worst.delay(channel) <= DELAY_MAX, f"{text}; it is number {worst.number}, sent at {sent_at}")
            say(f"  {text}")

    def report(self) -> None:
        promised = self.expect_all_delivered()
        repeated = sum(len(times) > 1 for it in promised for times in it.deliveries.values())
        say(f"  {len(promised)} of {len(self.messages)} publishes acknowledged, none missing, {repeated} redelivered")

    def write(self, file: Path) -> None:
        with file.open("w") as out:
            for it in list(self.messages.values()):
                sent_at = f"{time.strftime('%T', time.localtime(it.sent_at))}.{int(it.sent_at % 1 * 1000):03}"
                delays = {name: [round(at - it.sent_at, 3) for at in times] for name, times in it.deliveries.items()}
                print(sent_at, it.number, "OK" if it.is_acknowledged else "not acknowledged", delays, file=out)
