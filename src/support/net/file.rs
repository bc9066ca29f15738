//! Reading files that operators name.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

/// Reads a whole file.
///
/// # Errors
///
/// One line without the path: it cannot be read, or has more than `bytes_max` bytes.
pub(crate) fn read_bytes(path: &Path, bytes_max: u64) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(bytes_max + 1).read_to_end(&mut bytes))
        .map_err(|error| error.to_string())?;
    match bytes.len() as u64 > bytes_max {
        true => Err(format!("larger than {bytes_max} bytes")),
        false => Ok(bytes),
    }
}
