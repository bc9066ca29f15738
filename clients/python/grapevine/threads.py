"""Runs calls that block outside the event loop.

The loop's own pool will not do. The application may have filled it, and the process cannot end while one of its threads
waits.
"""

import asyncio
import contextvars
import itertools
import os
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from queue import SimpleQueue
from typing import Any, cast

# The result of a call, and what it has raised. A future cannot carry every exception.
type _Outcome = tuple[Any, BaseException | None]
type _Work = tuple[asyncio.Future[_Outcome], contextvars.Context, Callable[[], Any]]


class Threads:
    """Starts up to `count_max` daemon threads as they are needed. Further calls wait for one."""

    def __init__(self, count_max: int) -> None:
        self._count_max = count_max
        self._begin_anew()

    async def run[T](self, call: Callable[[], T]) -> T:
        # A child process has none of its parent's threads.
        if self._pid != os.getpid():
            self._begin_anew()
        future: asyncio.Future[_Outcome] = asyncio.get_running_loop().create_future()
        try:
            self._idle.pop()
        except IndexError:
            if next(self._wanted) < self._count_max:
                threading.Thread(target=self._serve, name="grapevine", daemon=True).start()
        self._calls.put((future, contextvars.copy_context(), call))
        result, error = await future
        if error is not None:
            raise error
        return cast(T, result)

    def close(self) -> None:
        """Ends each thread when its call has returned."""
        self._calls.put(None)

    def _begin_anew(self) -> None:
        self._calls: SimpleQueue[_Work | None] = SimpleQueue()
        # It has an item for each idle thread. A semaphore would take longer than a short call.
        self._idle: deque[None] = deque(maxlen=self._count_max)
        self._wanted = itertools.count()
        self._pid = os.getpid()

    def _serve(self) -> None:
        while work := self._calls.get():
            future, context, call = work
            outcome: _Outcome
            try:
                outcome = None if future.cancelled() else context.run(call), None
            except BaseException as error:
                outcome = None, error
            self._idle.append(None)
            # The caller's loop may have been closed.
            with suppress(RuntimeError):
                future.get_loop().call_soon_threadsafe(_settle, future, outcome)
        # The next thread ends too.
        self.close()


def _settle(future: asyncio.Future[_Outcome], outcome: _Outcome) -> None:
    if not future.cancelled():
        future.set_result(outcome)
