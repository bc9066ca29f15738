"""Checks what the consumers of an ordered channel have seen, against the promise of docs/ordering.md.

A message may come again in its turn. Only a kill excuses more:

- A consumer that has lost its connection may still work on a message that comes again.
- After a kill of the home, messages that were finished just before may come again.
- A publish that got no OK may be on the dead home alone, so that its repeat is stored too, and it comes late.
"""

import itertools
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from stock import Handling, Message, Span

# Seconds before a kill in which a consumer's FIN may not have reached a replica. It takes 0.1 s on an idle machine.
FORGOTTEN_MAX = 2.0


@dataclass(frozen=True)
class Kill:
    # Until the node is back and the cluster is well.
    span: Span
    was_home: bool


class Promise:
    def __init__(self, kills: Sequence[Kill], failed: Sequence[tuple[Message, Span]]) -> None:
        """`failed` has the publishes without an OK."""
        self.kills = kills
        deaths = [kill.span.began for kill in kills if kill.was_home]
        # Those that were under way when a home died. The kill itself takes a moment too.
        self.unclear = {it for it, span in failed if any(span.overlaps(Span(at, at + 1)) for at in deaths)}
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
        newest = -1
        busy: Handling | None = None
        for it in line:
            original = first.setdefault(it.message.number, it)
            if busy is not None and it.span.began < busy.span.ended:
                if any(kill.span.overlaps(busy.span) for kill in self.kills):
                    self.excused["came beside a handler that a kill had cut off"] += 1
                else:
                    yield f"side by side: {it} and {busy}"
            if it.id != original.id and it.message in self.unclear:
                self.excused["unacknowledged publishes of a killed home came late"] += 1
            elif it.id != original.id:
                yield f"once: {it} was stored before, as {original.id}"
            elif it is not original and it.message.number == newest:
                self.excused["came again in their turn"] += 1
            elif it is not original and self.was_forgotten(original):
                self.excused["came again after a kill of the home"] += 1
            elif it is not original:
                yield f"back: {it} came again after number {newest}; first as {original}"
            newest = max(newest, it.message.number)
            if busy is None or it.span.ended > busy.span.ended:
                busy = it

    def was_forgotten(self, it: Handling) -> bool:
        """Whether a home was killed just after this message was finished."""
        deaths = (kill.span.began for kill in self.kills if kill.was_home)
        return any(it.span.overlaps(Span(at - FORGOTTEN_MAX, at + 1)) for at in deaths)
