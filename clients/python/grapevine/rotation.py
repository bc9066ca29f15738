"""Repeats a request that blocks, at one gateway after the other."""

import time
from collections.abc import Callable

from .cluster import RETRY_PAUSE, Cluster, Gateway, log
from .errors import QueueFull, Unavailable


class Rotation:
    """Stays with one gateway until that fails."""

    def __init__(self, cluster: Cluster) -> None:
        self._gateways = cluster.gateways
        self._current = 0

    def repeat[T](self, attempt: Callable[[Gateway], T], is_over: Callable[[], bool]) -> T:
        """Repeats an attempt that raises an `OSError`. Raises `Unavailable` when its time `is_over`."""
        while True:
            index = self._current
            gateway = self._gateways[index]
            try:
                return attempt(gateway)
            except QueueFull:
                raise
            except OSError as error:
                self._current = (index + 1) % len(self._gateways)
                if is_over():
                    raise Unavailable(f"{gateway}: {error}") from error
                log.warning("%s: %s", gateway, error)
            time.sleep(RETRY_PAUSE)
