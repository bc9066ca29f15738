//! The steps of an import, and how a start after a crash continues.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use grapevine_broker::{IDS_FILE, IdSource};
use grapevine_storage::{DataPath, Disk as _, Staging};
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use super::error::ImportError;
use super::files::{self, Found, OldFile, scan};
use super::plan::{Plan, plan};
use super::topic::{Imported, import_topic};
use crate::startup::Startup;

/// Settings of the node that the import needs.
#[derive(Clone, Copy, Debug)]
pub struct ImportLimits {
    /// `--max-msg-size`: longer messages must have an id of nsqd's.
    pub message_bytes_max: u64,
    /// `--max-bytes-per-file`.
    pub segment_bytes_max: u64,
    /// Current Unix time in nanoseconds, for new message ids.
    pub wall_ns: i64,
}

/// Imports the files that an nsqd left in `data_path`. Must run before topics are loaded.
///
/// All topics are written into the staging directory, read back and synced. Then the commit is
/// written. After it, topics move to their places, and nsqd's files are moved aside.
///
/// After a crash, the next start goes on. Before the commit, it keeps finished topics and writes
/// the others again. After the commit, it does the remaining steps. So no message is lost or
/// duplicated. When this function returns, `ids` is above all imported ids.
///
/// # Errors
///
/// See [`ImportError`]; the node must not start.
pub fn import_data_path(
    data_path: &DataPath,
    ids: &IdSource,
    limits: &ImportLimits,
    startup: &Startup,
) -> Result<(), ImportError> {
    let import = Import::new(data_path, ids, limits, startup);
    import.run(&mut || Ok(())).inspect_err(|error| {
        if matches!(error, ImportError::Interrupted) {
            return;
        }
        // Frees the disk space. After the commit, the staging directory is still needed.
        if let Ok(None) = import.staging.committed() {
            drop(import.staging.remove());
        }
    })
}

/// The steps that remain after the commit.
#[derive(Debug, Deserialize, Serialize)]
struct Commit {
    /// Topics to move from the staging directory to their places.
    topics: Vec<String>,
    /// Files of nsqd to move aside.
    files: Vec<OldFile>,
    /// Name of the directory for the moved files.
    old_files: String,
}

pub(super) struct Import<'a> {
    data_path: &'a DataPath,
    staging: Staging,
    ids: &'a IdSource,
    limits: &'a ImportLimits,
    startup: &'a Startup,
}

impl<'a> Import<'a> {
    pub(super) fn new(
        data_path: &'a DataPath,
        ids: &'a IdSource,
        limits: &'a ImportLimits,
        startup: &'a Startup,
    ) -> Self {
        Self { data_path, staging: Staging::of(data_path), ids, limits, startup }
    }

    /// Runs the import. Tests let `step` fail to simulate a crash at that point.
    pub(super) fn run(&self, step: Step<'_>) -> Result<(), ImportError> {
        let at_staging = || ImportError::at(self.staging.path());
        if let Some(note) = self.staging.committed().map_err(at_staging())? {
            let commit: Commit = serde_json::from_slice(&note).map_err(|error| {
                let staging = self.staging.path().to_owned();
                ImportError::Commit { staging, reason: error.to_string() }
            })?;
            info!("finishing an import of nsqd's data path that was interrupted");
            self.check_unchanged(&commit)?;
            return self.finish(&commit, step);
        }
        let mut found = scan(self.data_path.dir())?;
        let finished = self.finished(&found).map_err(at_staging())?;
        if found.is_nothing() {
            return Ok(());
        }
        let commit = self.build(&mut found, finished, step)?;
        self.finish(&commit, step)
    }

    /// Loads the progress of an interrupted import, unless it is damaged or of other files.
    fn finished(&self, found: &Found) -> std::io::Result<Finished> {
        if self.staging.exists()? {
            let note = self.staging.kept()?;
            let finished = note.and_then(|note| serde_json::from_slice::<Finished>(&note).ok());
            let finished = finished.filter(|it| it.files == found.files && !found.is_nothing());
            if let Some(finished) = finished {
                let topics = finished.topics.len();
                info!(topics, "import of nsqd's data path was interrupted; continuing");
                return Ok(finished);
            }
            info!("import of nsqd's data path was interrupted; starting over");
            self.staging.remove()?;
        }
        Ok(Finished { files: found.files.clone(), topics: BTreeMap::new() })
    }

    /// All steps up to the commit.
    fn build(
        &self,
        found: &mut Found,
        mut finished: Finished,
        step: Step<'_>,
    ) -> Result<Commit, ImportError> {
        let started = Instant::now();
        let plan = plan(found)?;
        self.check_places(&plan)?;
        let topics = plan.len();
        let files = found.files.len();
        info!(topics, files, bytes = found.bytes(), "importing the data path of nsqd");
        self.startup.begin("bytes of nsqd's files imported", found.bytes());
        let written = self.write_topics(&plan, &mut finished, step);
        if let Err(ImportError::Interrupted) = written {
            self.keep(&finished)?;
        }
        written?;
        let all = finished.topics.values();
        let highest_id = all.clone().map(|topic| topic.highest_id).max().unwrap_or(0);
        let messages: u64 = all.clone().map(|topic| topic.messages).sum();
        let bytes: u64 = all.map(|topic| topic.bytes).sum();
        let channels: usize = plan.values().map(|topic| topic.channels.len()).sum();
        // Saved before the commit: a start after a crash does not look for the highest id again.
        self.ids.raise(highest_id);
        let dir = self.data_path.dir();
        let mark = self.ids.mark().to_string();
        let noted = self.data_path.disk().replace(IDS_FILE, mark.as_bytes(), true);
        noted.map_err(ImportError::at(&dir.join(IDS_FILE)))?;
        step()?;
        let old_files = files::free_old_files_dir(dir)?;
        let topics = plan.keys().map(ToString::to_string).collect();
        let commit = Commit { topics, files: std::mem::take(&mut found.files), old_files };
        let note = serde_json::to_vec(&commit).expect("strings and numbers");
        self.staging.commit(&note).map_err(ImportError::at(self.staging.path()))?;
        step()?;
        let milliseconds = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
        info!(
            topics = commit.topics.len(),
            channels, messages, bytes, milliseconds, "data path of nsqd imported"
        );
        Ok(commit)
    }

    /// Writes each topic that is not finished. Saves the progress every few seconds.
    fn write_topics(
        &self,
        plan: &Plan,
        finished: &mut Finished,
        step: Step<'_>,
    ) -> Result<(), ImportError> {
        let mut noted = Instant::now();
        for (name, topic) in plan {
            if let Some(imported) = finished.topics.get(&**name) {
                self.startup.advance(imported.bytes);
                continue;
            }
            let dir = self.staging.topic_dir(name);
            // An interrupted import may have left a part of it.
            dir.remove_all(false).map_err(ImportError::at(dir.path()))?;
            let imported = import_topic(name, topic, &dir, self.ids, self.limits, self.startup)
                .inspect_err(|_| drop(dir.remove_all(false)))?;
            info!(
                topic = %name,
                channels = topic.channels.len(),
                messages = imported.messages,
                bytes = imported.bytes,
                "topic of nsqd rewritten"
            );
            finished.topics.insert(name.to_string(), imported);
            if noted.elapsed() > NOTE_PERIOD {
                self.keep(finished)?;
                noted = Instant::now();
            }
            step()?;
        }
        Ok(())
    }

    fn keep(&self, finished: &Finished) -> Result<(), ImportError> {
        let note = serde_json::to_vec(finished).expect("strings and numbers");
        self.staging.keep(&note).map_err(ImportError::at(self.staging.path()))
    }

    /// All steps after the commit. Each can be repeated.
    fn finish(&self, commit: &Commit, step: Step<'_>) -> Result<(), ImportError> {
        let dir = self.data_path.dir();
        for topic in &commit.topics {
            let place = self.data_path.topic_dir(topic);
            self.staging.take_place(topic).map_err(ImportError::at(place.path()))?;
            step()?;
        }
        self.staging.sync_places().map_err(ImportError::at(dir))?;
        let old_files = dir.join(&commit.old_files);
        grapevine_storage::create_dir(&old_files).map_err(ImportError::at(&old_files))?;
        for file in &commit.files {
            files::move_aside(dir, &old_files, file)?;
            step()?;
        }
        files::sync_dir(&old_files)?;
        files::sync_dir(dir)?;
        self.staging.remove().map_err(ImportError::at(self.staging.path()))?;
        let files = commit.files.len();
        info!(files, directory = %old_files.display(), "files of nsqd moved aside");
        step()
    }

    /// Fails if a topic of nsqd would replace one that has data.
    fn check_places(&self, plan: &Plan) -> Result<(), ImportError> {
        for name in plan.keys() {
            let place = self.data_path.topic_dir(name);
            if !place.is_empty().map_err(ImportError::at(place.path()))? {
                let dir = place.path().to_owned();
                return Err(ImportError::TopicExists { topic: name.to_string(), dir });
            }
        }
        Ok(())
    }

    /// Fails if nsqd's files have changed since the import. An nsqd that ran in between may have
    /// stored new messages, which must not be moved aside.
    fn check_unchanged(&self, commit: &Commit) -> Result<(), ImportError> {
        let now = scan(self.data_path.dir())?.files;
        let changed = now.iter().find(|file| !commit.files.contains(file));
        let Some(file) = changed else { return Ok(()) };
        warn!(file = file.name, "file of nsqd has changed since it was imported");
        let file = self.data_path.dir().join(Path::new(&file.name));
        Err(ImportError::Changed { file, staging: self.staging.path().to_owned() })
    }
}

/// Time between two saves of the progress. After a kill, topics finished since are written again.
const NOTE_PERIOD: Duration = Duration::from_secs(5);

/// Called between steps; an error ends the import there.
pub(super) type Step<'a> = &'a mut dyn FnMut() -> Result<(), ImportError>;

/// Progress of an import, saved for the next start.
#[derive(Debug, Deserialize, Serialize)]
struct Finished {
    /// The files of nsqd that are imported. If one has changed, the progress is of no use.
    files: Vec<OldFile>,
    /// Topics that are complete in the staging directory.
    topics: BTreeMap<String, Imported>,
}
