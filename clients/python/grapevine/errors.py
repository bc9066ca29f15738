"""What a handler may raise, and what the package raises."""

import math


class Hopeless(Exception):
    """A handler raises this for a job that would fail in the same way at every attempt."""


class RetryAfter(Exception):
    """A handler raises this to get the job again later. It costs an attempt, and a longer backoff wins."""

    def __init__(self, seconds: float) -> None:
        if not math.isfinite(seconds):
            raise ValueError("the delay must be a number of seconds")
        super().__init__(f"it asks for a delay of {seconds:g} s")
        self.seconds = seconds


class Refused(Exception):
    """The job, the request or the secret is wrong, so that no repetition would help."""


class Unavailable(ConnectionError):
    """No gateway has confirmed the request in time. It may still have been carried out."""


class QueueFull(Unavailable):
    """The queue has reached a limit of its policy. The job may fit when workers have caught up."""
