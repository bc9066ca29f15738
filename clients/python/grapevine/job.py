"""What a handler knows of its job."""

import asyncio
from dataclasses import dataclass, field


@dataclass(frozen=True, eq=False)
class Job:
    body: bytes
    # The id of its message, as in logs and dead letters. It is not the id that the publisher has given.
    id: str
    # 1 at the first delivery.
    attempt: int
    # When it was published, in Unix nanoseconds.
    timestamp: int
    # Set when the job is no longer this worker's, or when the time to shut down is over. It will be delivered again.
    aborted: asyncio.Event = field(default_factory=asyncio.Event)
