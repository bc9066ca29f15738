"""Damages files as a bad disk does: in place, and without changing their length."""

import random
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

BLOCK = 4096


@dataclass(frozen=True)
class Spot:
    """Bytes of a file that become zeros, or one byte in which `bit` flips."""

    file: Path
    at: int
    length: int
    bit: int | None

    def damage(self) -> str:
        """Says what it did. A running node may have deleted or shortened the file since it was chosen."""
        with suppress(FileNotFoundError), self.file.open("r+b", buffering=0) as file:
            file.seek(self.at)
            if old := file.read(self.length):
                file.seek(self.at)
                if self.bit is None:
                    file.write(bytes(len(old)))
                    return f"zeroed {len(old)} bytes at {self.at} of {self.file}"
                file.write(bytes([old[0] ^ 1 << self.bit]))
                return f"flipped bit {self.bit} of byte {self.at} of {self.file}"
        return f"left {self.file} alone, which is gone or shorter"


def choose_spot(draw: random.Random, files: Iterable[Path], by_size: bool) -> Spot | None:
    """None if no file has any bytes."""
    # The number of draws must not depend on the files, or all later ones would differ in a second run.
    own = random.Random(draw.random())
    is_flip, bit, share = own.random() < 0.5, own.randrange(8), own.random()
    sizes = {}
    for file in sorted(files):
        with suppress(FileNotFoundError):
            if file.is_file() and (size := file.stat().st_size):
                sizes[file] = size
    if not sizes:
        return None
    [file] = own.choices(list(sizes), list(sizes.values()) if by_size else None)
    at = int(share * sizes[file])
    if is_flip:
        return Spot(file, at, 1, bit)
    at -= at % BLOCK
    return Spot(file, at, min(BLOCK, sizes[file] - at), None)
