"""What a script needs so that it leaves no process behind, and keeps the files of a failure."""

import signal
import sys
import tempfile
from pathlib import Path


def exit_on_sigterm() -> None:
    """Turns SIGTERM into an exception, so that the nodes are ended too."""
    signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))


def new_folder(out: Path | None, name: str) -> Path:
    if out is not None:
        out.mkdir(parents=True, exist_ok=True)
    return Path(tempfile.mkdtemp(prefix=f"grapevine-{name}-", dir=out)).resolve()
