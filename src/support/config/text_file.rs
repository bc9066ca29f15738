//! Files that operators write.

use std::path::Path;

use grapevine_net::read_bytes;
use grapevine_protocol::text_of_file;

/// The text of a file, without a byte-order mark.
///
/// # Errors
///
/// Those of [`read_bytes`], and an encoding that is not supported.
pub fn read_text(path: &Path, bytes_max: u64) -> Result<String, String> {
    text_of_file(&read_bytes(path, bytes_max)?).map_err(|error| error.to_string())
}
