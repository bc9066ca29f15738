"""Starts and ends a child process, and reads what it costs."""

import os
import signal
import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from harness.failures import Exited, Failure
from harness.waiting import wait_for, wait_until

# How much of its log is shown when a process ends by itself.
LAST_LINES = 10


class Process:
    """A program that can be started again and again. The file `log` collects the standard error of all its runs."""

    def __init__(self, name: str, command: Sequence[str | Path], log: Path) -> None:
        self.name = name
        self.command = [str(word) for word in command]
        self.log = log
        # The variables that it gets in addition to those of this process.
        self.environment: dict[str, str] = {}
        self._child: subprocess.Popen[bytes] | None = None
        self.log.touch()

    @property
    def is_started(self) -> bool:
        """Whether it should run now. `check_running` finds out whether it does."""
        return self._child is not None

    @property
    def pid(self) -> int:
        assert self._child is not None, f"{self.name} is not started"
        return self._child.pid

    def launch(self) -> None:
        """Starts it, and waits for nothing."""
        with self.log.open("ab") as log:
            self._child = subprocess.Popen(
                self.command,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=log,
                env=os.environ | self.environment,
            )

    def check_running(self) -> None:
        """Raises `Exited` if it has ended by itself. The message ends with the last lines of the log."""
        child = self._child
        if child is not None and child.poll() is not None:
            lines = self.log.read_text(errors="replace").rstrip().split("\n")[-LAST_LINES:]
            raise Exited("\n".join([f"{self.name} ended with {child.returncode}:", *lines]))

    def wait_until(self, what: str, is_true: Callable[[], bool]) -> None:
        """Waits for a condition, but fails at once if the process ends."""

        def check() -> bool:
            self.check_running()
            return is_true()

        wait_until(what, check)

    def send(self, number: signal.Signals) -> None:
        self.check_running()
        assert self._child is not None, f"{self.name} is not started"
        self._child.send_signal(number)

    def kill(self) -> None:
        """Ends it as a crash would. It must have run until now."""
        self.check_running()
        self.discard()

    def discard(self) -> None:
        """Ends the process, whatever its state."""
        if self._child is not None:
            self._child.kill()
            self._child.wait()
            self._child = None

    def stop(self) -> None:
        """Sends SIGTERM, and waits until it has exited with 0."""
        self.send(signal.SIGTERM)
        child = self._child
        assert child is not None
        wait_for(f"{self.name} stops", lambda: "it still runs" if child.poll() is None else None)
        self._child = None
        if child.returncode != 0:
            raise Failure(f"{self.name} stopped with {child.returncode}")

    def cpu_seconds(self) -> float:
        """User and system time of all threads. /proc has it only in steps of 10 ms."""
        # What clock_getcpuclockid(3) returns on Linux; Python does not have that function.
        clock = (~self.pid << 3) | 2
        return time.clock_gettime(clock)

    def status(self, field: str) -> int:
        """A number of /proc/PID/status, such as `Threads`."""
        for line in Path(f"/proc/{self.pid}/status").read_text().splitlines():
            if line.startswith(f"{field}:"):
                return int(line.split()[1])
        raise Failure(f"{self.name} has no {field}: it has ended")

    def resident_mb(self) -> float:
        return self.status("VmRSS") * 1024 / 1e6

    def peak_mb(self) -> float:
        return self.status("VmHWM") * 1024 / 1e6
