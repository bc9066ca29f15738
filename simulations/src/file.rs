//! Reads the files that a user names.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

/// The bytes of a file. The error names the file, which cannot be read or exceeds `mebibytes_max`.
pub(crate) fn read(path: &Path, mebibytes_max: u64) -> Result<Vec<u8>, String> {
    let bytes_max = mebibytes_max << 20;
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(bytes_max + 1).read_to_end(&mut bytes))
        .map_err(|error| format!("{}: {error}", path.display()))?;
    match bytes.len() as u64 > bytes_max {
        true => Err(format!("{}: larger than the limit of {mebibytes_max} MiB", path.display())),
        false => Ok(bytes),
    }
}
