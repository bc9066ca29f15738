"""Runs commands, waits for conditions, and reports the steps of a scenario."""

import os
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from harness.failures import Failure

# Both are set by `rig`.
RIG = Path(os.environ["RIG"])
LOGS = Path(os.environ["LOGS"])

COMMAND_SECONDS_MAX = 300
# Engines are slow on a busy machine. Promises of speed have limits of their own.
WAIT_SECONDS_MAX = 120.0


def attempt(command: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
    """Runs a shell command that may fail."""
    words = ["bash", "-eo", "pipefail", "-c", command]
    return subprocess.run(words, input=stdin, capture_output=True, text=True, timeout=COMMAND_SECONDS_MAX, check=False)


def shell(command: str, stdin: str = "") -> str:
    """Runs a shell command that must succeed, and returns its output."""
    result = attempt(command, stdin)
    expect(result.returncode == 0, f"`{command}` exits with {result.returncode}:\n{result.stdout}{result.stderr}")
    return result.stdout.strip()


def expect(is_true: bool, otherwise: str) -> None:
    if not is_true:
        raise Failure(otherwise)


def wait_for(what: str, condition: Callable[[], object], seconds: float = WAIT_SECONDS_MAX) -> None:
    """Waits until `condition` is true. An error counts as false, and the last one is reported."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            if condition():
                return
            cause = ""
        except (Failure, OSError) as error:
            cause = f": {error}"
        expect(time.monotonic() < deadline, f"waited {seconds:.0f} s in vain until {what}{cause}")
        time.sleep(0.5)


def say(text: str) -> None:
    print(time.strftime("%T"), text)


def play(steps: Sequence[Callable[[], None]], diagnosis: str) -> None:
    """Runs the steps until one fails. Then prints the output of the command `diagnosis`, and exits with 1."""
    for step in steps:
        name = step.__name__.replace("_", " ")
        say(name)
        try:
            step()
        except (Failure, OSError, subprocess.TimeoutExpired) as error:
            say(f"FAIL: {name}: {error}")
            result = attempt(f"set +e; {diagnosis}")
            print(result.stdout, result.stderr)
            sys.exit(1)
