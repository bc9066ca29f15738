//! The files of one topic.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use super::folders::{At as _, FileError};
use super::leftovers;
use super::names::{DatedName, FileNames, NameFlags, REVISION_MAX};
use super::records::RecordFile;
use super::rotation::{Now, Rotation};

/// The flags about files.
#[derive(Clone, Debug)]
pub(super) struct FileFlags {
    /// `-output-dir`.
    pub(super) output: PathBuf,
    /// `-work-dir`, if it is another folder.
    pub(super) work: Option<PathBuf>,
    pub(super) names: NameFlags,
    pub(super) rotation: Rotation,
    /// The compression level, with `-gzip`.
    pub(super) gzip: Option<u32>,
    /// `-skip-empty-files`.
    pub(super) skip_empty: bool,
}

/// Writes the records of one topic to one file after the other.
#[derive(Debug)]
pub(super) struct Archive {
    flags: Arc<FileFlags>,
    names: FileNames,
    open: Option<Open>,
    /// The name of the newest file, open or not.
    last: Option<(DatedName, u32)>,
    /// Whether a file was deleted that had records which were not synced yet.
    has_lost: bool,
}

#[derive(Debug)]
struct Open {
    file: RecordFile,
    since: Instant,
}

impl Archive {
    /// The files of `topic`. First moves those that a killed run has left in the work folder to the
    /// output folder.
    pub(super) fn new(flags: Arc<FileFlags>, topic: &str) -> Result<Self, String> {
        let names = FileNames::new(&flags.names, topic).map_err(|error| error.to_string())?;
        if let Some(work) = &flags.work {
            leftovers::hand_over_all(work, &flags, &names.finder()).map_err(|it| it.to_string())?;
        }
        Ok(Self { flags, names, open: None, last: None, has_lost: false })
    }

    /// Writes records to their files. Returns whether a file was closed, which also syncs its
    /// records.
    pub(super) fn add<'a>(
        &mut self,
        bodies: impl IntoIterator<Item = &'a [u8]>,
        now: &Now,
    ) -> Result<bool, FileError> {
        let name = self.names.at(&now.wall);
        let mut has_closed = false;
        for body in bodies {
            has_closed |= self.rotate(&name, now)?;
            let open = match &mut self.open {
                Some(open) => open,
                None => self.open_next(&name, now)?,
            };
            open.file.add(body)?;
        }
        self.open.as_mut().map_or(Ok(()), |open| open.file.write())?;
        Ok(has_closed)
    }

    /// Rotates files by time while no message comes. Without `-skip-empty-files`, each time gets a
    /// file, even an empty one.
    pub(super) fn tick(&mut self, now: &Now) -> Result<(), FileError> {
        let name = self.names.at(&now.wall);
        self.rotate(&name, now)?;
        if self.open.is_none() && !self.flags.skip_empty {
            self.open_next(&name, now)?;
        }
        Ok(())
    }

    /// Syncs all records to the device. Returns `false` if a deleted file had some of them. Then
    /// all messages since the last sync must be delivered again.
    pub(super) fn sync(&mut self) -> Result<bool, FileError> {
        if let Some(open) = &mut self.open
            && !open.file.sync()?
        {
            self.lose();
        }
        Ok(!std::mem::take(&mut self.has_lost))
    }

    /// Syncs and finishes the file. The next record opens another, or the same again.
    pub(super) fn close(&mut self) -> Result<(), FileError> {
        let Some(Open { mut file, .. }) = self.open.take() else { return Ok(()) };
        if !file.end()? {
            self.lose();
        } else if let (Some(_), Some((name, revision))) = (&self.flags.work, &self.last) {
            // Still locked, so that a new run does not take the file for a leftover.
            leftovers::hand_over(file.path(), &self.flags.output, name, *revision)?;
        }
        Ok(())
    }

    fn lose(&mut self) {
        tracing::warn!("a file was deleted while records were written to it; they come again");
        self.open = None;
        self.has_lost = true;
    }

    /// Closes the file if its time or size is over. Returns whether it did.
    fn rotate(&mut self, name: &DatedName, now: &Now) -> Result<bool, FileError> {
        let (Some(open), Some((last, _))) = (&self.open, &self.last) else { return Ok(false) };
        let size = open.file.size();
        let Some(reason) = self.flags.rotation.reason(last, name, open.since, size, now.steady)
        else {
            return Ok(false);
        };
        tracing::info!(path = %open.file.path().display(), %reason, "closing a file");
        self.close()?;
        Ok(true)
    }

    fn open_next(&mut self, name: &DatedName, now: &Now) -> Result<&mut Open, FileError> {
        let first = name.first_revision(self.last.as_ref());
        for revision in first..=REVISION_MAX {
            let Some(file) = self.open_revision(name, revision)? else { continue };
            tracing::info!(path = %file.path().display(), "opened a file");
            self.last = Some((name.clone(), revision));
            return Ok(self.open.insert(Open { file, since: now.steady }));
        }
        let full = std::io::Error::other(format!("all revisions up to {REVISION_MAX} exist"));
        Err(full).at("create", &self.flags.output.join(name.revision(REVISION_MAX)))
    }

    /// Opens a file if its name is free or it can take more records.
    fn open_revision(
        &self,
        name: &DatedName,
        revision: u32,
    ) -> Result<Option<RecordFile>, FileError> {
        let name = name.revision(revision);
        let output = self.flags.output.join(&name);
        if let Some(work) = &self.flags.work {
            let is_taken = output.try_exists().at("read", &output)?;
            return if is_taken {
                Ok(None)
            } else {
                RecordFile::create(&work.join(name), self.flags.gzip)
            };
        }
        if self.flags.gzip.is_some() || self.flags.rotation.interval.is_some() {
            return RecordFile::create(&output, self.flags.gzip);
        }
        match std::fs::metadata(&output) {
            Ok(file) if self.flags.rotation.is_full(file.len()) => Ok(None),
            _ => RecordFile::append(&output).map(Some),
        }
    }
}
