//! Watches the file of `-policy-file`. A change of it is a request like `PUT /config/policy`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use grapevine_clock::wall_ns;
use grapevine_config::{FileStamp, POLICY_BYTES_MAX, Safety, check_new_policies, read_text};
use grapevine_gossip::NodeId;
use grapevine_replication::{Entry, PolicyText, RemoteSettings, Value};
use grapevine_storage::{DataPath, SmallFile, is_lost};
use tracing::{error, warn};

use crate::background::each_second;
use crate::registry::Registry;

/// Most characters of the origin of a file's policies.
const ORIGIN_CHARS_MAX: usize = 50;

/// The file of `-policy-file`, and what it looked like when it was last read.
#[derive(Debug)]
pub(crate) struct PolicyFile {
    path: PathBuf,
    seen: Option<FileStamp>,
    /// `None`: this node has never read a policy file.
    text: Option<String>,
}

impl PolicyFile {
    /// Reads the file at the start. Its date says nothing: volumes, images and copies give an old
    /// text a new date, and a new text an old one.
    ///
    /// # Errors
    ///
    /// One line that names the flag, the file and what is wrong.
    pub(crate) fn open(path: &str, registry: &Registry) -> Result<Self, String> {
        let path = PathBuf::from(path);
        // The stamp comes first, so that the next check finds any later change.
        let seen = FileStamp::of(&path).ok();
        let last = registry.data_path().small_files().read(SmallFile::PolicyFileText);
        let text = last.ok().flatten().and_then(|last| String::from_utf8(last).ok());
        let mut file = Self { path, seen, text };
        let taken = read_file(&file.path).and_then(|text| file.take(text, registry));
        taken.map_err(|error| format!("--policy-file {:?}: {error}", file.path))?;
        let (_, known) = registry.policy_text();
        if file.text.as_ref().is_some_and(|text| text != known.text()) {
            let path = file.path.display();
            warn!(
                %path,
                newer = known.origin(),
                "the policy file is not applied, because the cluster has newer policies"
            );
        }
        Ok(file)
    }

    /// Puts the text of the file in force, if it differs from the file's last one.
    fn take(&mut self, text: String, registry: &Registry) -> Result<(), String> {
        if self.text.as_ref() == Some(&text) {
            return Ok(());
        }
        let (_, known) = registry.policy_text();
        if text.trim().is_empty() && text != known.text() {
            // A file looks like this while it is written, too.
            warn!(path = %self.path.display(), "an empty policy file removes no policies");
            return Ok(());
        }
        if text != known.text() {
            check_new_policies(&text)?;
            registry.replication().safety().check_policies(&text)?;
            let policies = PolicyText::new(text.clone(), &origin(&self.path));
            let taken = if self.text.is_some() || known.origin() == policies.origin() {
                registry.executor().set_policies(policies)
            } else {
                let first =
                    Entry::new(first_seen(), NodeId(0), Value::Policies(Arc::new(policies)));
                registry.executor().merge_settings(RemoteSettings::of_policies(first)).map(drop)
            };
            taken.map_err(|refusal| refusal.to_string())?;
        }
        registry.data_path().small_files().save(SmallFile::PolicyFileText, text.as_str(), true);
        self.text = Some(text);
        Ok(())
    }

    /// Checks the file each second, for ever.
    pub(crate) async fn watch(mut self, registry: Arc<Registry>) {
        each_second(move || self.check(&registry)).await;
    }

    /// Applies the policies of a changed file. A wrong file changes nothing.
    fn check(&mut self, registry: &Registry) {
        let now = FileStamp::of(&self.path).ok();
        if std::mem::replace(&mut self.seen, now) != now
            && let Err(error) = read_file(&self.path).and_then(|text| self.take(text, registry))
        {
            let path = self.path.display();
            error!(
                %path,
                %error,
                "the changed policy file is invalid; the previous policies stay in use"
            );
        }
    }
}

/// Removes the last text of `-policy-file` if damage has destroyed it. No other node has it.
pub(super) fn forget_lost_text(data_path: &DataPath) {
    let files = data_path.small_files();
    if files.read(SmallFile::PolicyFileText).is_err_and(|error| is_lost(&error)) {
        warn!(
            file = SmallFile::PolicyFileText.name(),
            "the last text of -policy-file is damaged; that file is taken as at a first startup"
        );
        files.remove(SmallFile::PolicyFileText);
    }
}

/// Checks the file of `-policy-file`, if `path` names one.
///
/// # Errors
///
/// One line that names the flag, the file and what is wrong.
pub(crate) fn check_file(path: &str, safety: Safety) -> Result<(), String> {
    if path.is_empty() {
        return Ok(());
    }
    let checked = read_file(Path::new(path)).and_then(|text| match text.trim() {
        "" => Ok(()),
        _ => check_new_policies(&text).and_then(|()| safety.check_policies(&text)),
    });
    checked.map_err(|error| format!("--policy-file {path:?}: {error}"))
}

/// What an operator should know about the valid policies in a `-policy-file`.
pub fn policy_warning(path: &str) -> Option<String> {
    grapevine_config::parse_policies(&read_file(Path::new(path)).ok()?).ok()?.short_ttl_warning()
}

/// The version of a file that a node sees for the first time: the time in seconds. So it replaces
/// the file of an earlier node, but no change, whose version counts milliseconds.
fn first_seen() -> u64 {
    u64::try_from(wall_ns() / 1_000_000_000).unwrap_or(0).max(1)
}

fn read_file(path: &Path) -> Result<String, String> {
    read_text(path, POLICY_BYTES_MAX as u64)
}

/// Names a file and its host.
fn origin(path: &Path) -> String {
    let host = gethostname::gethostname();
    let origin = format!("{} on {}", path.display(), host.to_string_lossy());
    origin.chars().take(ORIGIN_CHARS_MAX).collect()
}
