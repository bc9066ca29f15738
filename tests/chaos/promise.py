"""Checks what the consumers of an ordered channel have seen, against the promise of docs/queues.md.

Only a kill excuses anything, and only two things. Messages that were finished just before it may come again. And a
publish that got no OK may be on the dead node alone, so that its repeat is stored too, and it comes late.
"""

import itertools
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence

from stock import Handling, Message, Span


class Promise:
    def __init__(self, kills: Sequence[Span], failed: Sequence[tuple[Message, Span]]) -> None:
        """`kills` last until the node is back and the cluster is well. `failed` has the publishes without an OK."""
        self.kills = kills
        self.unclear = {message for message, span in failed if any(span.overlaps(kill) for kill in kills)}
        self.excused: Counter[str] = Counter()

    def violations(self, handled: Sequence[Handling]) -> Iterator[str]:
        by_key: defaultdict[int, list[Handling]] = defaultdict(list)
        for it in sorted(handled, key=lambda it: it.span.began):
            by_key[it.message.key].append(it)
        for line in by_key.values():
            yield from self.overtaken(line)
            yield from self.repeated(line)

    def overtaken(self, line: Sequence[Handling]) -> Iterator[str]:
        """No message comes before a consumer is done with the one before it."""
        done: dict[int, float] = {}
        first: dict[int, Handling] = {}
        for it in line:
            first.setdefault(it.message.number, it)
            done[it.message.number] = min(it.span.ended, done.get(it.message.number, it.span.ended))
        for before, number in itertools.pairwise(sorted(first)):
            if first[number].span.began < done[before]:
                yield f"order: {first[number]} came before number {before} was finished at {done[before]:.3f}"

    def repeated(self, line: Sequence[Handling]) -> Iterator[str]:
        """A message is stored once. If it comes again, it does so in its turn."""
        first: dict[int, Handling] = {}
        newest, busy_until = -1, 0.0
        for it in line:
            original = first.setdefault(it.message.number, it)
            is_in_turn = it.message.number >= newest and it.span.began >= busy_until
            if it.id != original.id and it.message in self.unclear:
                self.excused["unacknowledged publishes of a killed node came late"] += 1
            elif it.id != original.id:
                yield f"once: {it} was stored before, as {original.id}"
            elif it is not original and is_in_turn:
                self.excused["came again in their turn"] += 1
            elif not is_in_turn and any(it.span.overlaps(kill) for kill in self.kills):
                self.excused["came again after a kill"] += it is not original
            elif not is_in_turn:
                yield f"side by side or back: {it}, after number {newest} and a handler until {busy_until:.3f}"
            newest, busy_until = max(newest, it.message.number), max(busy_until, it.span.ended)
