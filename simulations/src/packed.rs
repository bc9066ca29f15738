//! Reads and writes files in zstd format, compatible with `zstd` and `zstdcat`.
//!
//! A long file has several frames.

use std::io::{self, BufRead, Read, Write};

use ruzstd::decoding::{FrameDecoder, StreamingDecoder};
use ruzstd::encoding::{CompressionLevel, compress_to_vec};

/// First bytes of every frame.
pub(crate) const MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

/// Bytes per frame before compression. Frames are compressed independently, so short ones compress
/// badly.
const PIECE_BYTES: usize = 1 << 20;

/// Compresses `bytes` into one frame.
pub(crate) fn pack(bytes: &[u8]) -> Vec<u8> {
    compress_to_vec(bytes, CompressionLevel::Fastest)
}

/// Compresses the bytes written to it. A flush ends a frame, and must be the last call.
pub(crate) struct Packer<W> {
    piece: Vec<u8>,
    to: W,
}

impl<W: Write> Packer<W> {
    pub(crate) const fn new(to: W) -> Self {
        Self { piece: Vec::new(), to }
    }
}

impl<W: Write> Write for Packer<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.piece.extend_from_slice(bytes);
        if self.piece.len() >= PIECE_BYTES {
            self.flush()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if !self.piece.is_empty() {
            self.to.write_all(&pack(&self.piece))?;
            self.piece.clear();
        }
        self.to.flush()
    }
}

/// Decompresses all frames of a file, one after the other.
pub(crate) struct Unpacker<R: Read> {
    /// `None` only after an error.
    frame: Option<StreamingDecoder<R, FrameDecoder>>,
}

impl<R: BufRead> Unpacker<R> {
    /// Reads the header of the first frame.
    pub(crate) fn new(from: R) -> io::Result<Self> {
        let frame = StreamingDecoder::new(from).map_err(io::Error::other)?;
        Ok(Self { frame: Some(frame) })
    }
}

impl<R: BufRead> Read for Unpacker<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while let Some(frame) = &mut self.frame {
            let count = frame.read(into)?;
            if count > 0 || into.is_empty() {
                return Ok(count);
            }
            let Some(mut from) = self.frame.take().map(StreamingDecoder::into_inner) else { break };
            if from.fill_buf()?.is_empty() {
                break;
            }
            *self = Self::new(from)?;
        }
        Ok(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unpack(packed: &[u8]) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        Unpacker::new(packed)?.read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    #[test]
    fn long_and_short_content_comes_back() {
        for lines in [0_u32, 1, 300_000] {
            let text: String = (0..lines).map(|line| format!("line {line}\n")).collect();
            let mut packed = Vec::new();
            let mut packer = Packer::new(&mut packed);
            for line in text.lines() {
                writeln!(packer, "{line}").unwrap();
            }
            packer.flush().unwrap();
            if lines > 0 {
                assert_eq!(unpack(&packed).unwrap(), text.as_bytes(), "{lines}");
                assert!(packed.len() < text.len() / 2 + 100, "{} of {}", packed.len(), text.len());
            }
        }
    }

    #[test]
    fn what_is_not_packed_is_an_error() {
        let whole = pack(&[b'x'; 5_000]);
        for bytes in
            [&b""[..], b"hello", &whole[..whole.len() - 1], &[&whole[..], b"more"].concat()]
        {
            assert!(unpack(bytes).is_err(), "{bytes:?}");
        }
    }
}
