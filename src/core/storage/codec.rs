//! Numbers, names and lists in files of saved state. Little-endian.

use grapevine_protocol::is_valid_name;

use crate::log_id::ChapterName;
use crate::record::Position;

/// Why bytes are not a saved state.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum DecodeError {
    /// Not of this kind, or cut short.
    #[error("wrong type of file, or truncated")]
    Malformed,
    /// Written in a later format.
    #[error("format version {0} is not known")]
    Version(u32),
    /// The checksum does not match.
    #[error("checksum does not match")]
    Checksum,
}

/// The version in the head of each sealed block.
const VERSION: u32 = 1;

/// Writes fields.
#[derive(Default)]
pub(crate) struct Encoder(Vec<u8>);

impl Encoder {
    /// Begins a sealed block: magic, version, fields, then CRC-32C over all of it.
    pub(crate) fn sealed(magic: [u8; 4]) -> Self {
        Self([magic, VERSION.to_le_bytes()].concat())
    }

    /// Goes on writing after `bytes`.
    pub(crate) const fn after(bytes: Vec<u8>) -> Self {
        Self(bytes)
    }

    /// Ends a sealed block.
    pub(crate) fn seal(mut self) -> Vec<u8> {
        self.u32(crc32c::crc32c(&self.0));
        self.0
    }

    pub(crate) fn into_bytes(self) -> Vec<u8> {
        self.0
    }

    pub(crate) fn bool(&mut self, value: bool) {
        self.0.push(value.into());
    }

    pub(crate) fn u16(&mut self, value: u16) {
        self.0.extend_from_slice(&value.to_le_bytes());
    }

    pub(crate) fn u32(&mut self, value: u32) {
        self.0.extend_from_slice(&value.to_le_bytes());
    }

    pub(crate) fn u64(&mut self, value: u64) {
        self.0.extend_from_slice(&value.to_le_bytes());
    }

    pub(crate) fn u128(&mut self, value: u128) {
        self.0.extend_from_slice(&value.to_le_bytes());
    }

    pub(crate) fn chapter(&mut self, name: Option<ChapterName>) {
        self.bool(name.is_some());
        let ChapterName { epoch, writer, number } = name.unwrap_or_default();
        self.u64(epoch);
        self.u64(writer);
        self.u32(number);
    }

    pub(crate) fn position(&mut self, position: Position) {
        self.u64(position.seq);
        self.u64(position.offset);
    }

    /// Writes a valid name of a channel, which has 64 bytes at most.
    pub(crate) fn name(&mut self, name: &str) {
        self.0.push(name.len() as u8);
        self.0.extend_from_slice(name.as_bytes());
    }

    pub(crate) fn list<T>(
        &mut self,
        items: impl ExactSizeIterator<Item = T>,
        write: impl Fn(&mut Self, T),
    ) {
        self.u64(items.len() as u64);
        for item in items {
            write(self, item);
        }
    }
}

/// Reads fields.
pub(crate) struct Decoder<'a>(&'a [u8]);

impl<'a> Decoder<'a> {
    pub(crate) const fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// Opens a sealed block.
    pub(crate) fn sealed(bytes: &'a [u8], magic: [u8; 4]) -> Result<Self, DecodeError> {
        let (content, crc) = bytes.split_last_chunk().ok_or(DecodeError::Malformed)?;
        let mut input = Self(content);
        if input.array()? != magic {
            return Err(DecodeError::Malformed);
        }
        let version = input.u32()?;
        if crc32c::crc32c(content) != u32::from_le_bytes(*crc) {
            return Err(DecodeError::Checksum);
        }
        if version == VERSION { Ok(input) } else { Err(DecodeError::Version(version)) }
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (head, rest) = self.0.split_first_chunk().ok_or(DecodeError::Malformed)?;
        self.0 = rest;
        Ok(*head)
    }

    pub(crate) fn bool(&mut self) -> Result<bool, DecodeError> {
        match self.array()? {
            [0] => Ok(false),
            [1] => Ok(true),
            [_] => Err(DecodeError::Malformed),
        }
    }

    pub(crate) fn u16(&mut self) -> Result<u16, DecodeError> {
        self.array().map(u16::from_le_bytes)
    }

    pub(crate) fn u32(&mut self) -> Result<u32, DecodeError> {
        self.array().map(u32::from_le_bytes)
    }

    pub(crate) fn u64(&mut self) -> Result<u64, DecodeError> {
        self.array().map(u64::from_le_bytes)
    }

    pub(crate) fn u128(&mut self) -> Result<u128, DecodeError> {
        self.array().map(u128::from_le_bytes)
    }

    pub(crate) fn chapter(&mut self) -> Result<Option<ChapterName>, DecodeError> {
        let is_some = self.bool()?;
        let name = ChapterName { epoch: self.u64()?, writer: self.u64()?, number: self.u32()? };
        Ok(is_some.then_some(name))
    }

    pub(crate) fn position(&mut self) -> Result<Position, DecodeError> {
        Ok(Position { seq: self.u64()?, offset: self.u64()? })
    }

    pub(crate) fn name(&mut self) -> Result<String, DecodeError> {
        let [len] = self.array()?;
        let (name, rest) = self.0.split_at_checked(len.into()).ok_or(DecodeError::Malformed)?;
        self.0 = rest;
        let name = str::from_utf8(name).ok().filter(is_valid_name);
        name.map(str::to_owned).ok_or(DecodeError::Malformed)
    }

    /// Reads a list whose items have at least `item_bytes` each. Refuses a length that the input
    /// cannot hold.
    pub(crate) fn list<T>(
        &mut self,
        item_bytes: usize,
        mut read: impl FnMut(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        let count = self.u64()?;
        if count > (self.0.len() / item_bytes) as u64 {
            return Err(DecodeError::Malformed);
        }
        let mut items = Vec::with_capacity(count as usize);
        for _ in 0..count {
            items.push(read(self)?);
        }
        Ok(items)
    }

    /// Fails if bytes are left.
    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn finish(&self) -> Result<(), DecodeError> {
        if self.0.is_empty() { Ok(()) } else { Err(DecodeError::Malformed) }
    }
}
