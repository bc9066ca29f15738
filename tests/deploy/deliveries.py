"""Checks a ledger: each channel of a topic gets every acknowledged message, and gets it in time."""

from collections import Counter
from collections.abc import Sequence

from harness.ledger import Ledger, Message
from steps import expect, say, wait_for

# The longest time from a publish to its first delivery during a rolling update.
DELAY_MAX = 2.0


def sent_at(message: Message) -> float:
    return message.sends[0].began


def finished_at(ledger: Ledger, message: Message, channel: str) -> float | None:
    """The consumers of these tests finish a message as soon as it is delivered."""
    return ledger.finished.get(((message.topic, channel), message.id))


def expect_progress(ledger: Ledger, count: int = 100) -> None:
    """Waits until that many more messages are acknowledged."""
    began = ledger.now()

    def has_enough() -> bool:
        return sum(sent_at(it) >= began for it in ledger.acknowledged()) >= count

    wait_for(f"{count} more messages are acknowledged", has_enough)


def expect_all_delivered(ledger: Ledger, channels: Sequence[str]) -> list[Message]:
    """Waits until each channel has every message that is acknowledged by now. Returns these messages."""
    promised = ledger.acknowledged()

    def has_all() -> bool:
        for channel in channels:
            missing = [it.id for it in promised if finished_at(ledger, it, channel) is None]
            expect(not missing, f"{channel} lacks {len(missing)} of {len(promised)}, such as {missing[:5]}")
        return True

    wait_for("all acknowledged messages are delivered", has_all)
    expect(not ledger.strangers, f"consumers got bodies that nobody has published: {ledger.strangers[:5]}")
    return promised


def expect_no_delay(ledger: Ledger, channels: Sequence[str], since: float, punctual: Sequence[str]) -> None:
    """All `channels` get all messages, and the `punctual` ones soon get those that were published from `since` on."""
    messages = [it for it in expect_all_delivered(ledger, channels) if sent_at(it) >= since]
    for channel in punctual:
        delays = [(ledger.finished[(it.topic, channel), it.id] - sent_at(it), it.id) for it in messages]
        delay, number = max(delays)
        text = f"{channel}: the slowest of {len(messages)} messages took {delay:.2f} s"
        expect(delay <= DELAY_MAX, f"{text}; it is number {number} of the ledger")
        say(f"  {text}")


def report(ledger: Ledger, channels: Sequence[str]) -> None:
    promised = expect_all_delivered(ledger, channels)
    counts = Counter((it.queue, it.message.id) for it in list(ledger.deliveries) if it.message.is_acknowledged())
    repeated = sum(count > 1 for count in counts.values())
    say(f"  {len(promised)} of {len(ledger.messages)} publishes acknowledged, none missing, {repeated} redelivered")
