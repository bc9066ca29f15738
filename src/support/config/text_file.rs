//! Files that operators write.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use grapevine_protocol::text_of_file;

/// The text of a file, without a byte-order mark.
///
/// # Errors
///
/// One line without the path: the file cannot be read, has more than `bytes_max` bytes, or has an
/// encoding that is not supported.
pub fn read_text(path: &Path, bytes_max: u64) -> Result<String, String> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(bytes_max + 1).read_to_end(&mut bytes))
        .map_err(|error| error.to_string())?;
    if bytes.len() as u64 > bytes_max {
        return Err(format!("larger than {bytes_max} bytes"));
    }
    text_of_file(&bytes).map_err(|error| error.to_string())
}
