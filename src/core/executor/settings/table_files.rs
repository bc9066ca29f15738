//! Keeps the table of the cluster's settings in files, so that a change costs no more in a large
//! table than in a small one.
//!
//! Each section has a file, which is always written whole. A small table is saved in these at once.
//! The changes of a large one go to the file `recent-settings`, until that is full or the node
//! stops. Then they are folded into the files of their sections.
//!
//! A start merges all files, and the greater of two entries wins. So a crash loses nothing, even
//! while the recent changes are being moved to their sections.

use std::collections::BTreeSet;
use std::io;

use grapevine_replication::{Entry, Section, Subject, decode_changes, encode_changes};
use grapevine_storage::{SharedText, SmallFile};
use tracing::warn;

use crate::{Executor, Host};

/// Most entries of the file of recent settings. A table with no more than this does not use it.
const RECENT_MAX: usize = 256;

/// The sections that have lines.
const LINE_SECTIONS: [Section; 4] =
    [Section::Pauses, Section::Factors, Section::NodeRequests, Section::Changes];

/// What the files lack.
#[derive(Debug, Default)]
pub(super) struct Unsaved {
    /// The subjects whose entries are in no file yet.
    changed: BTreeSet<Subject>,
    /// Those whose entries are only in the file of recent settings.
    recent: BTreeSet<Subject>,
    /// The sections whose files must be written in any case.
    sections: BTreeSet<Section>,
    has_new_horizon: bool,
}

impl Unsaved {
    pub(super) fn has_changes(&self) -> bool {
        !self.changed.is_empty() || !self.sections.is_empty()
    }

    pub(super) fn note_change(&mut self, subject: &Subject) {
        self.changed.insert(subject.clone());
    }

    /// Notes that the horizon has moved, and may have dropped entries of any section.
    pub(super) fn note_horizon(&mut self) {
        self.has_new_horizon = true;
        self.sections.extend(LINE_SECTIONS);
    }
}

const fn file_of(section: Section) -> SmallFile {
    match section {
        Section::Pauses => SmallFile::ClusterPauses,
        Section::Factors => SmallFile::ReplicationFactors,
        Section::Policies => SmallFile::Policies,
        Section::NodeRequests => SmallFile::PausesAndDeletions,
        Section::Changes => SmallFile::ClusterChanges,
    }
}

impl<H: Host> Executor<'_, H> {
    /// Saves what has changed. Call this under the lock `changing`.
    pub(super) fn write_settings(self) {
        if self.state().settings().unsaved.lock().has_changes() {
            self.write_table(true);
        }
    }

    /// Writes all settings to the files of their sections, where backups look.
    pub fn fold_settings(self) {
        let _changing = self.state().settings().changing.lock();
        self.write_table(false);
    }

    fn write_table(self, may_use_recent: bool) {
        let host = self.host();
        let unsaved = &self.state().settings().unsaved;
        let Unsaved { mut changed, mut recent, mut sections, has_new_horizon } =
            std::mem::take(&mut *unsaved.lock());
        if has_new_horizon {
            // This comes first, or a start would take the dropped entries from another node again.
            let horizon = host.replicator().settings().horizon();
            host.small_files().save(SmallFile::SettingsHorizon, horizon.to_string(), true);
        }
        if changed.remove(&Subject::Policies) {
            self.write_section(Section::Policies);
        }
        let had_recent = !recent.is_empty();
        let has_new_lines = !changed.is_empty();
        recent.append(&mut changed);
        let stays_recent = may_use_recent
            && sections.is_empty()
            && recent.len() <= RECENT_MAX
            && host.replicator().settings().len() > RECENT_MAX;
        if stays_recent {
            if has_new_lines {
                self.write_recent(&recent);
            }
            unsaved.lock().recent = recent;
            return;
        }
        sections.extend(recent.iter().map(Section::of));
        let mut are_written = true;
        for section in sections {
            are_written &= self.write_section(section);
        }
        if had_recent && are_written {
            self.host().small_files().remove(SmallFile::RecentSettings);
        } else if had_recent {
            unsaved.lock().recent = recent; // that file still has the only copy of some
        }
    }

    fn write_recent(self, recent: &BTreeSet<Subject>) {
        let host = self.host();
        let replicator = host.replicator();
        let entries = recent.iter().filter_map(|it| Some((it, replicator.settings().get(it)?)));
        let text = encode_changes(entries);
        drop(replicator);
        host.small_files().save(SmallFile::RecentSettings, text, true);
    }

    /// Returns whether the disk has taken the file. If not, the host tries again.
    fn write_section(self, section: Section) -> bool {
        let files = self.host().small_files();
        let content = section.encode(self.host().replicator().settings());
        files.save(file_of(section), content, true);
        files.try_flush(file_of(section)).is_ok()
    }

    /// Reads the table, except for the policies.
    pub(super) fn load_table(self) -> io::Result<()> {
        for section in LINE_SECTIONS {
            let file = file_of(section);
            let Some(text) = self.read_lines(file, section)? else { continue };
            self.restore_lines(file, &text, section.decode(text.as_bytes()));
        }
        let file = SmallFile::RecentSettings;
        if self.host().small_files().read(file).is_ok_and(|content| content.is_none()) {
            return self.load_horizon();
        }
        let text = self.read_lines(file, Section::Changes)?.unwrap_or_default();
        self.restore_lines(file, &text, decode_changes(&text));
        self.load_horizon()?;
        let mut are_written = true;
        for section in LINE_SECTIONS {
            are_written &= self.write_section(section);
        }
        if are_written {
            self.host().small_files().remove(SmallFile::RecentSettings);
        } else {
            let subjects = decode_changes(&text).into_iter().flatten().map(|(subject, _)| subject);
            self.state().settings().unsaved.lock().recent.extend(subjects);
        }
        Ok(())
    }

    /// This comes last, and drops again what a crash has left in the other files.
    fn load_horizon(self) -> io::Result<()> {
        let saved = self.host().small_files().read_shared(SmallFile::SettingsHorizon)?;
        match saved {
            SharedText::Intact(text) => {
                self.host().replicator().raise_horizon(text.parse().unwrap_or(0));
            }
            SharedText::Lost => self.state().settings().unsaved.lock().note_horizon(),
        }
        Ok(())
    }

    /// The text of a file with entries of `section`; `None` if damage has destroyed it.
    fn read_lines(self, file: SmallFile, section: Section) -> io::Result<Option<String>> {
        let files = self.host().small_files();
        if let SharedText::Intact(text) = files.read_shared(file)? {
            return Ok(Some(text));
        }
        self.state().settings().unsaved.lock().sections.insert(section);
        if section == Section::Changes {
            // The node cannot tell any more which of them it has made.
            *self.state().settings().member_since.lock() = None;
            files.remove(SmallFile::MemberSince);
        }
        Ok(None)
    }

    fn restore_lines(self, file: SmallFile, text: &str, decoded: Vec<Option<(Subject, Entry)>>) {
        for (line, decoded) in text.lines().zip(decoded) {
            match decoded {
                Some((subject, entry)) => self.restore_setting(&subject, &entry),
                None => warn!(file = file.name(), line, "not a setting; line skipped"),
            }
        }
    }
}
