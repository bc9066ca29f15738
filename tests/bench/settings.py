"""What the command line of `run` tells each section."""

import argparse
from dataclasses import dataclass
from pathlib import Path

from servers import Program

# The duration at which sections use the counts and times that docs/benchmarks.md names.
USUAL_SECONDS = 2.0


@dataclass(frozen=True)
class Settings:
    grapevine: Program
    nsqd: Program | None
    # A directory with the programs of NATS.
    nats: Path | None
    rabbitmq: Path | None
    rounds: int
    seconds: float

    def is_full_size(self) -> bool:
        return self.seconds >= USUAL_SECONDS

    def scaled(self, count: int) -> int:
        """A count of messages or topics, smaller if the duration is shorter than usual."""
        return max(1, round(count * min(1, self.seconds / USUAL_SECONDS)))


def program_path(text: str) -> Path:
    path = Path(text).absolute()
    if not path.is_file():
        raise argparse.ArgumentTypeError(f"there is no program {text}")
    return path


def round_count(text: str) -> int:
    if not text.isdigit() or int(text) == 0:
        raise argparse.ArgumentTypeError(f"{text} is not a number above 0")
    return int(text)


def duration(text: str) -> float:
    """Reads `2`, `2s` or `200ms` as seconds."""
    seconds = float(text.removesuffix("ms")) / 1000 if text.endswith("ms") else float(text.removesuffix("s"))
    if not 0.001 <= seconds <= 60:
        raise argparse.ArgumentTypeError(f"{text} is not between 1ms and 60s")
    return seconds
