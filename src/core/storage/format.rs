//! The format of a data path. The file `format` has its number.
//!
//! A node reads every earlier format, always writes the newest, and refuses a later one.

use std::io;

use crate::data_path::{DataPath, of_path};
use crate::disk::Disk as _;

/// The format that this build writes.
pub const FORMAT: u32 = 6;

/// The formats with journals, but without a shared log.
const FORMATS_WITHOUT_SHARED_LOG: std::ops::RangeInclusive<u64> = 2..=4;

const FORMAT_FILE: &str = "format";

impl DataPath {
    /// Checks that this build knows the format of the data path.
    ///
    /// # Errors
    ///
    /// A newer build has written it, or the file cannot be read.
    pub fn check_format(&self) -> io::Result<()> {
        match self.read_format()? {
            Some(format) if format > FORMAT.into() => Err(io::Error::other(format!(
                "the data path has format {format}, and this build reads formats up to {FORMAT}; \
                 start the newer Grapevine that wrote it"
            ))),
            Some(_) | None => Ok(()),
        }
    }

    /// Gives the data path the format of this build, unless it has that. Call it only after the
    /// shared log of the last process was recovered.
    ///
    /// # Errors
    ///
    /// The disk's error. Then no shared log must be opened, because the next start may ignore it.
    pub fn mark_format(&self) -> io::Result<()> {
        if self.read_format()? == Some(FORMAT.into()) {
            return Ok(());
        }
        self.disk().replace(FORMAT_FILE, format!("{FORMAT}\n").as_bytes(), true)
    }

    /// Whether the format has a shared log, or is not known.
    pub(crate) fn may_have_shared_log(&self) -> bool {
        let format = self.read_format().ok().flatten();
        format.is_none_or(|format| !FORMATS_WITHOUT_SHARED_LOG.contains(&format))
    }

    /// The number in the file; `None` if that is missing or damaged.
    fn read_format(&self) -> io::Result<Option<u64>> {
        let read = self.disk().read(FORMAT_FILE);
        let bytes = read.map_err(|error| of_path(&self.dir().join(FORMAT_FILE), error))?;
        let text = String::from_utf8_lossy(bytes.as_deref().unwrap_or_default());
        Ok(text.trim_matches(|c: char| !c.is_ascii_digit()).parse().ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_earlier_format_becomes_the_newest_and_a_later_one_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let data_path = DataPath::open(folder.path()).unwrap();
        data_path.check_format().unwrap();
        data_path.disk().replace(FORMAT_FILE, b"2\n", false).unwrap();
        data_path.check_format().unwrap();
        assert!(!data_path.may_have_shared_log());

        data_path.mark_format().unwrap();
        assert_eq!(data_path.read_format().unwrap(), Some(FORMAT.into()));
        assert!(data_path.may_have_shared_log());

        data_path.disk().replace(FORMAT_FILE, b"66\r\n", false).unwrap();
        let error = data_path.check_format().unwrap_err().to_string();
        assert!(error.contains("has format 66"), "{error}");
    }
}
