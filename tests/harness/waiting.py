"""Waits for conditions, with a limit."""

import time
from collections.abc import Callable

from harness.failures import Failure

# Seconds for what takes a few on an idle machine. Only a failing run waits so long.
PATIENCE = 90.0


def wait_for(what: str, obstacle: Callable[[], str | None]) -> None:
    """Waits until `obstacle` names none. An unanswered or refused request is one too."""
    deadline, pause = time.monotonic() + PATIENCE, 0.05
    while True:
        try:
            found = obstacle()
        except OSError as error:
            found = repr(error)
        if found is None:
            return
        if time.monotonic() > deadline:
            raise Failure(f"waited {PATIENCE:.0f} s until {what}: {found}")
        time.sleep(pause)
        pause = min(pause * 1.3, 0.3)


def wait_until(what: str, is_true: Callable[[], bool], seconds: float = 120, pause: float = 0.02) -> None:
    """Polls at a fixed interval, so that the wait can be timed. Any error of `is_true` ends it."""
    deadline = time.monotonic() + seconds
    while not is_true():
        if time.monotonic() > deadline:
            raise Failure(f"waited {seconds:.0f} s until {what}")
        time.sleep(pause)
