"""The mail service of `long-jobs`, which records when each job starts, and the rules for those times."""

import time
from dataclasses import dataclass, field
from enum import Enum

from programs import MailService

# All times are in seconds.
SHORT_JOB, DELAY, LONGEST_WAIT = 0.01, 20, 3.0
# The first backoff of examples/policy.toml. A node lengthens it by up to a tenth.
BACKOFF, LONGEST_BACKOFF = 10, 11
# Nodes go by the wall clock, and round it.
CLOCK_TOLERANCE = 0.05

BEGAN = time.monotonic()


def now() -> float:
    return time.monotonic() - BEGAN


class Kind(Enum):
    SHORT = "short"
    LONG = "long"
    # Short, and published with a delay.
    DELAYED = "delayed"
    # Short, and fails in its first attempt.
    FLAKY = "flaky"


@dataclass
class Job:
    id: str
    kind: Kind
    # When its publisher first tried, so a publish that is held up counts as a wait.
    published: float = field(default_factory=now)
    # Without deduplication, each failed publish may have stored it too.
    possible_duplicates: int = 0
    starts: list[float] = field(default_factory=list)

    def __str__(self) -> str:
        starts = ", ".join(f"{start:.1f}" for start in self.starts)
        return f"{self.id} was published at {self.published:.1f} s, and started at [{starts}]"

    @property
    def needed_starts(self) -> int:
        return 2 if self.kind is Kind.FLAKY else 1

    def is_lost(self) -> bool:
        return len(self.starts) < self.needed_starts

    def is_repeated(self) -> bool:
        return len(self.starts) > self.needed_starts + self.possible_duplicates

    def is_early(self) -> bool:
        if self.is_lost():
            return False
        if self.kind is Kind.DELAYED:
            return self.starts[0] + CLOCK_TOLERANCE < self.published + DELAY
        if self.kind is Kind.FLAKY:
            return self.starts[-1] + CLOCK_TOLERANCE < self.starts[0] + BACKOFF
        return False

    def waits(self) -> list[tuple[float, float]]:
        """When each attempt of a short job was due, and when it started."""
        if self.kind is Kind.LONG or self.is_lost():
            return []
        if self.kind is Kind.DELAYED:
            return [(self.published + DELAY, self.starts[0])]
        waits = [(self.published, self.starts[0])]
        if self.kind is Kind.FLAKY:
            waits.append((self.starts[0] + LONGEST_BACKOFF, self.starts[1]))
        return waits


class JobLedger(MailService):
    def __init__(self, long_seconds: float) -> None:
        self.long_seconds = long_seconds
        self.jobs: dict[str, Job] = {}
        self.running: list[str] = []
        # The periods in which a worker had a free place.
        self.free_periods: list[tuple[float, float]] = []
        super().__init__()

    def treat(self, job: str) -> tuple[int, str]:
        record = self.jobs[job]
        record.starts.append(now())
        fails = record.kind is Kind.FLAKY and len(record.starts) == 1
        self.running.append(job)
        time.sleep(self.long_seconds if record.kind is Kind.LONG else SHORT_JOB)
        self.running.remove(job)
        return (503, "try again later") if fails else (200, "sent")

    def has_young_long_job(self) -> bool:
        """Whether a long job runs that has half of its time before it."""
        running = [self.jobs[job] for job in self.running.copy()]
        return any(job.kind is Kind.LONG and now() - job.starts[-1] < self.long_seconds / 2 for job in running)

    def free_seconds(self, since: float, until: float) -> float:
        overlaps = (min(end, until) - max(start, since) for start, end in self.free_periods)
        return sum(overlap for overlap in overlaps if overlap > 0)

    def needless_wait(self, job: Job) -> float:
        return max((self.free_seconds(due, start) for due, start in job.waits()), default=0)

    def summary(self) -> str:
        long_jobs = sum(job.kind is Kind.LONG for job in self.jobs.values())
        wait = max(map(self.needless_wait, self.jobs.values()))
        return f"{len(self.jobs)} jobs, {long_jobs} of them long; the longest wait beside a free place was {wait:.1f} s"

    def failures(self) -> list[str]:
        jobs = list(self.jobs.values())
        offenders = {
            "were lost": [job for job in jobs if job.is_lost()],
            "started twice": [job for job in jobs if job.is_repeated()],
            "came early": [job for job in jobs if job.is_early()],
            "waited too long": [job for job in jobs if self.needless_wait(job) > LONGEST_WAIT],
        }
        failures = [f"{len(found)} jobs {what}; {found[0]}" for what, found in offenders.items() if found]
        first = jobs[0].published
        last = jobs[-1].published
        if self.free_seconds(first, last) < (last - first) / 2:
            failures.append("most of the time no worker had a free place, so the waits prove nothing")
        return failures
