"""A very small snappy: block decoder, naive block encoder and the framing format.

Only what a test client needs, in pure Python.  Writing may use uncompressed
chunks (the default), literal-only compressed chunks or chunks with real copies.
"""

import struct

STREAM_ID = b"\xff\x06\x00\x00sNaPpY"
MAX_CHUNK = 65536


class SnappyError(Exception):
    pass


def _crc_table():
    table = []
    for n in range(256):
        for _ in range(8):
            n = (n >> 1) ^ 0x82F63B78 if n & 1 else n >> 1
        table.append(n)
    return table


_TABLE = _crc_table()


def crc32c(data):
    crc, table = 0xFFFFFFFF, _TABLE
    for byte in data:
        crc = table[(crc ^ byte) & 0xFF] ^ (crc >> 8)
    return crc ^ 0xFFFFFFFF


def masked_crc(data):
    crc = crc32c(data)
    return (((crc >> 15) | (crc << 17)) + 0xA282EAD8) & 0xFFFFFFFF


def _uvarint(n):
    out = bytearray()
    while n > 0x7F:
        out.append(n & 0x7F | 0x80)
        n >>= 7
    out.append(n)
    return bytes(out)


def _literal(data):
    n = len(data) - 1
    if n < 60:
        return bytes([n << 2]) + data
    width = (n.bit_length() + 7) // 8
    return bytes([(59 + width) << 2]) + n.to_bytes(width, "little") + data


def _copy(offset, length):
    """Copy elements: the one-byte-offset form where it fits, else two bytes, else four."""
    out = b""
    while length:
        n = min(length, 64)
        if 4 <= n <= 11 and offset < 2048:
            out += bytes([(offset >> 8) << 5 | (n - 4) << 2 | 1, offset & 0xFF])
        elif offset < 65536:
            out += bytes([(n - 1) << 2 | 2]) + struct.pack("<H", offset)
        else:
            out += bytes([(n - 1) << 2 | 3]) + struct.pack("<I", offset)
        length -= n
    return out


def encode_literals(data):
    return _uvarint(len(data)) + (_literal(data) if data else b"")


def encode_repeat(prefix, unit, times):
    """Block for prefix + unit * times, where everything after the first unit is copies."""
    total = len(prefix) + len(unit) * times
    return _uvarint(total) + _literal(prefix + unit) + _copy(len(unit), len(unit) * (times - 1))


def encode_elements(*elements):
    """elements: bytes (literal) or (offset, length) copies.  Returns (block, plain)."""
    plain, body = bytearray(), b""
    for element in elements:
        if isinstance(element, bytes):
            plain += element
            body += _literal(element)
        else:
            offset, length = element
            for _ in range(length):
                plain.append(plain[-offset])
            body += _copy(offset, length)
    return _uvarint(len(plain)) + body, bytes(plain)


def decode_block(data):
    size = shift = pos = 0
    while True:
        byte = data[pos]
        pos += 1
        size |= (byte & 0x7F) << shift
        shift += 7
        if byte < 0x80:
            break
    out = bytearray()
    while pos < len(data):
        tag = data[pos]
        pos += 1
        kind = tag & 3
        if kind == 0:
            n = tag >> 2
            if n >= 60:
                width = n - 59
                n = int.from_bytes(data[pos : pos + width], "little")
                pos += width
            out += data[pos : pos + n + 1]
            pos += n + 1
            continue
        if kind == 1:
            length, offset = (tag >> 2 & 7) + 4, (tag >> 5) << 8 | data[pos]
            pos += 1
        elif kind == 2:
            length, offset = (tag >> 2) + 1, int.from_bytes(data[pos : pos + 2], "little")
            pos += 2
        else:
            length, offset = (tag >> 2) + 1, int.from_bytes(data[pos : pos + 4], "little")
            pos += 4
        if not 0 < offset <= len(out):
            raise SnappyError(f"bad copy offset {offset}")
        if offset >= length:
            start = len(out) - offset
            out += out[start : start + length]
        else:
            unit = bytes(out[-offset:])
            out += (unit * (length // offset + 1))[:length]
    if len(out) != size:
        raise SnappyError(f"block declares {size} bytes, holds {len(out)}")
    return bytes(out)


def chunk(kind, payload):
    return bytes([kind]) + len(payload).to_bytes(3, "little") + payload


def raw_chunk(data):
    return chunk(1, struct.pack("<I", masked_crc(data)) + data)


def block_chunk(block, plain):
    return chunk(0, struct.pack("<I", masked_crc(plain)) + block)


class Encoder:
    """style: 'raw' = uncompressed chunks, 'literal' = compressed chunks holding literals."""

    def __init__(self, style="raw"):
        self.style, self.started = style, False

    def encode(self, data):
        out = b"" if self.started else STREAM_ID
        self.started = True
        for at in range(0, len(data), MAX_CHUNK):
            part = data[at : at + MAX_CHUNK]
            if self.style == "raw":
                out += raw_chunk(part)
            else:
                out += block_chunk(encode_literals(part), part)
        return out


class Decoder:
    """Incremental reader of the framing format; checks every checksum."""

    def __init__(self):
        self.pending, self.started, self.kinds = bytearray(), False, set()

    def feed(self, data):
        self.pending += data
        out = bytearray()
        while len(self.pending) >= 4:
            size = int.from_bytes(self.pending[1:4], "little")
            if len(self.pending) < 4 + size:
                break
            kind, payload = self.pending[0], bytes(self.pending[4 : 4 + size])
            del self.pending[: 4 + size]
            if not self.started and kind != 0xFF:
                raise SnappyError(f"stream does not begin with an identifier, but chunk 0x{kind:02x}")
            self.kinds.add(kind)
            if kind == 0xFF:
                if payload != b"sNaPpY":
                    raise SnappyError(f"bad stream identifier {payload!r}")
                self.started = True
            elif kind in (0, 1):
                plain = decode_block(payload[4:]) if kind == 0 else payload[4:]
                if len(plain) > MAX_CHUNK:
                    raise SnappyError(f"chunk of {len(plain)} bytes")
                if struct.unpack("<I", payload[:4])[0] != masked_crc(plain):
                    raise SnappyError("bad checksum")
                out += plain
            elif kind < 0x80:
                raise SnappyError(f"unskippable chunk 0x{kind:02x}")
        return bytes(out)
