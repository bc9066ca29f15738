"""Reads a node's shared log, to find the bytes that a power failure would take from the other files.

src/core/storage/shared_log/format.rs describes the format.
"""

import io
import struct
from collections.abc import Iterator
from pathlib import Path

HEADER = struct.Struct("<4sIQQI")
GROUP_HEAD = struct.Struct("<QQII")
ENTRY_HEAD = struct.Struct("<BH")
WRITE_HEAD = struct.Struct("<QI")
WRITE = 1


def groups(log: bytes) -> Iterator[bytes]:
    """The entries of each group in one file of the log."""
    magic, version, _generation, salt, page_bytes = HEADER.unpack_from(log)
    assert (magic, version) == (b"gvsl", 1), "the format of the shared log has changed"
    for page in range(page_bytes, len(log), page_bytes):
        group_salt, _number, length, _checksum = GROUP_HEAD.unpack_from(log, page)
        if group_salt == salt:
            start = page + GROUP_HEAD.size
            yield log[start : start + length]


def first_logged_offsets(data_path: Path) -> dict[Path, int]:
    """For each file with bytes in the log, where these begin. Only the bytes before were synced directly."""
    offsets: dict[Path, int] = {}
    for log in data_path.glob("shared-log.*"):
        for group in groups(log.read_bytes()):
            entries = io.BytesIO(group)
            while head := entries.read(ENTRY_HEAD.size):
                kind, path_bytes = ENTRY_HEAD.unpack(head)
                file = data_path / entries.read(path_bytes).decode()
                assert kind == WRITE, f"the log forgets {file}, so its earlier entries do not count"
                offset, length = WRITE_HEAD.unpack(entries.read(WRITE_HEAD.size))
                entries.seek(length, io.SEEK_CUR)
                offsets[file] = min(offset, offsets.get(file, offset))
    return offsets
