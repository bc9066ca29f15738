"""Checks segment files without the program's help. src/core/storage/{segment,record}.rs describe the format."""

import functools
import struct
from pathlib import Path

HEADER = struct.Struct("<4sIQQQII")
RECORD = struct.Struct("<III28x")


class Damaged(Exception):
    """Says where."""


def _table_entry(value: int) -> int:
    for _ in range(8):
        value = value >> 1 ^ (0x82F63B78 if value & 1 else 0)
    return value


_TABLE = [_table_entry(byte) for byte in range(256)]


# Python needs a second for a few megabytes, and the same records are checked again and again.
@functools.lru_cache(maxsize=20_000)
def crc32c(data: bytes) -> int:
    value = 0xFFFFFFFF
    for byte in data:
        value = _TABLE[(value ^ byte) & 0xFF] ^ value >> 8
    return value ^ 0xFFFFFFFF


def _header(file: Path, data: bytes) -> tuple[int, int]:
    """The base of the indexes and the first seq, from either copy."""
    for at in (0, HEADER.size):
        copy = data[at : at + HEADER.size]
        if len(copy) == HEADER.size:
            magic, _, index_base, first, _, _, crc = HEADER.unpack(copy)
            if magic == b"gvlg" and crc == crc32c(copy[:-4]):
                return index_base, first
    raise Damaged(f"{file}: both copies of the header are damaged")


def _record_end(data: bytes, at: int, index: int) -> int | None:
    """Where the record at `at` ends, if it is intact and has this index."""
    if at + RECORD.size > len(data):
        return None
    length, crc, its_index = RECORD.unpack_from(data, at)
    body, end = at + RECORD.size, at + RECORD.size + length
    is_intact = its_index == index and end <= len(data) and crc == crc32c(data[body:end] + data[at + 8 : body])
    return end if is_intact else None


def records_of_file(file: Path, finished: int) -> range:
    """The seqs in a file. If records below `finished` are damaged, only those from there on."""
    data = file.read_bytes()
    index_base, first = _header(file, data)
    at, seq = 2 * HEADER.size, first
    while at < len(data):
        if end := _record_end(data, at, seq - index_base):
            at, seq = end, seq + 1
        elif not any(data[at:]):
            # A segment that is synced often has preallocated zeros. The callers check that no record is missing.
            break
        elif seq < finished:
            # The other replicas may have removed these records, so no node can repair them.
            starts = (it for it in range(at, len(data)) if _record_end(data, it, finished - index_base))
            at, seq, first = next(starts, len(data)), finished, finished
        else:
            raise Damaged(f"{file}: record {seq} at byte {at} is damaged")
    return range(first, seq)


def records_of_log(folder: Path, finished: int) -> range:
    """The seqs in a folder of segments, which must be intact and leave no gap from `finished` on."""
    whole: range | None = None
    for file in sorted(folder.glob("*.seg")):
        part = records_of_file(file, finished)
        if whole is not None and part.start <= finished:
            whole = None
        if whole is not None and whole.stop != part.start:
            raise Damaged(f"{file}: it begins at record {part.start}, and the file before it ends at {whole.stop}")
        whole = part if whole is None else range(whole.start, part.stop)
    return range(0) if whole is None else whole
