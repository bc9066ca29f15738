"""Runs calls that block outside the event loop.

The loop's own pool will not do. The application may have filled it, and the process cannot end while one of its threads
waits.
"""

import asyncio
import contextvars
import os
import threading
from collections.abc import Callable
from concurrent.futures import Future
from queue import SimpleQueue
from typing import Any, cast

# The result of a call, and what it has raised. A future of asyncio cannot carry every exception.
type _Outcome = tuple[Any, BaseException | None]


class Threads:
    """Starts up to `count_max` daemon threads as they are needed. Further calls wait for one."""

    def __init__(self, count_max: int) -> None:
        self._count_max = count_max
        self._begin_anew()

    async def run[T](self, call: Callable[[], T]) -> T:
        # A child process has none of its parent's threads.
        if self._pid != os.getpid():
            self._begin_anew()
        outcome: Future[_Outcome] = Future()
        self._calls.put((outcome, contextvars.copy_context(), call))
        if not self._idle.acquire(blocking=False) and self._unstarted.acquire(blocking=False):
            threading.Thread(target=self._serve, name="grapevine", daemon=True).start()
        result, error = await asyncio.wrap_future(outcome)
        if error is not None:
            raise error
        return cast(T, result)

    def close(self) -> None:
        """Ends each thread when its call has returned."""
        self._calls.put(None)

    def _begin_anew(self) -> None:
        self._calls: SimpleQueue[tuple[Future[_Outcome], contextvars.Context, Callable[[], Any]] | None] = SimpleQueue()
        self._idle = threading.Semaphore(0)
        self._unstarted = threading.Semaphore(self._count_max)
        self._pid = os.getpid()

    def _serve(self) -> None:
        while work := self._calls.get():
            outcome, context, call = work
            if outcome.set_running_or_notify_cancel():
                try:
                    outcome.set_result((context.run(call), None))
                except BaseException as error:
                    outcome.set_result((None, error))
            self._idle.release()
        # The next thread ends too.
        self.close()
