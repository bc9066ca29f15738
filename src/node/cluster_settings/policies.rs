//! The policies of all topics, which are the same on every node.
//!
//! Policies come from `-policy-file`, from `PUT /config/policy`, or from another node. Each change
//! gets a version, made from the time, and the newest one wins everywhere. `share` exchanges
//! policies with other nodes, and `fetch` gets them for a node whose own are damaged.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwap;
use grapevine_admin::history::{Event, EventKind};
use grapevine_broker::Policies;
use grapevine_clock::wall_ns;
use grapevine_config::{
    FileStamp, POLICY_BYTES_MAX, check_new_policies, check_readable_by, in_older_spelling,
    parse_policies, read_text, reads_all_spellings,
};
use grapevine_storage::{DataPath, Disk as _, checked_files};
use tokio::sync::{Notify, OnceCell};
use tracing::{error, info, warn};

use crate::registry::Registry;

mod fetch;
mod share;

pub(crate) use self::share::run;

/// Longest origin of policies, in bytes.
const ORIGIN_BYTES_MAX: usize = 200;

/// File in the data path with the newest policies.
const POLICIES_FILE: &str = "policies";

/// File in the data path with the last text of `-policy-file`.
const LAST_TEXT_FILE: &str = "policies.file";

/// The text of all policies. The greater of two documents is newer.
#[derive(Clone, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct Document {
    /// Unix time of the change in milliseconds, but above the version before. 0: there never were
    /// any.
    pub(crate) version: u64,
    /// The policies in TOML.
    pub(crate) text: String,
    /// Where the change was made.
    pub(crate) origin: String,
}

impl Document {
    /// Encodes the document for the disk and for other nodes: version, length of the origin,
    /// origin, text.
    fn encode(&self) -> Vec<u8> {
        let origin = self.origin.as_bytes();
        let length = u8::try_from(origin.len()).unwrap_or(0);
        let origin = &origin[..usize::from(length)];
        [&self.version.to_be_bytes()[..], &[length], origin, self.text.as_bytes()].concat()
    }

    /// The same change, as a node of an older version can read it.
    fn for_older_nodes(&self) -> Self {
        Self { text: in_older_spelling(&self.text), ..self.clone() }
    }

    /// Whether this document is to be used instead of `known`. Of two spellings of one change, the
    /// user's own is kept.
    fn replaces(&self, known: &Self) -> bool {
        if self.version == known.version && self != known {
            if *self == known.for_older_nodes() {
                return false;
            }
            if self.for_older_nodes() == *known {
                return true;
            }
        }
        self > known
    }

    /// Reads what [`encode`](Self::encode) wrote.
    fn decode(bytes: &[u8]) -> Option<Self> {
        let (version, rest) = bytes.split_first_chunk()?;
        let (&length, rest) = rest.split_first()?;
        let (origin, text) = rest.split_at_checked(length.into())?;
        let text_of = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).ok();
        let text = text_of(text)?;
        let origin = text_of(origin)?;
        Some(Self { version: u64::from_be_bytes(*version), text, origin })
    }
}

/// The policies in force.
#[derive(Debug, Default)]
pub(crate) struct PolicyStore {
    current: ArcSwap<Snapshot>,
    /// Notified after a change, so that other nodes get the new policies at once.
    changed: Notify,
    /// Set when this process has asked the cluster for its policies.
    first_exchange: OnceCell<()>,
    /// Set when publishes no longer wait for that, whether or not the cluster has answered.
    wait_after_start: OnceCell<()>,
}

#[derive(Debug, Default)]
struct Snapshot {
    document: Document,
    policies: Arc<Policies>,
}

impl PolicyStore {
    /// The text of the policies, with version and origin.
    pub(crate) fn document(&self) -> Document {
        self.current.load().document.clone()
    }

    /// The parsed policies.
    pub(crate) fn policies(&self) -> Arc<Policies> {
        Arc::clone(&self.current.load().policies)
    }
}

/// Reads the policies of the data path. Call it before topics are loaded.
///
/// # Errors
///
/// One line that names the file, and what is wrong.
pub(crate) async fn open(registry: &Arc<Registry>) -> Result<(), String> {
    let known = match stored(registry.data_path()) {
        Ok(known) => known,
        Err(why) => Some(fetch_again(registry, &why).await?),
    };
    if let Some((document, policies)) = known {
        registry
            .policies
            .current
            .store(Arc::new(Snapshot { document, policies: Arc::new(policies) }));
    }
    forget_lost_text(registry.data_path());
    Ok(())
}

/// Replaces the policies that cannot be read with those of another node. A node must not start
/// without them: it would remove the messages that `retention` keeps.
async fn fetch_again(registry: &Arc<Registry>, why: &str) -> Result<(Document, Policies), String> {
    warn!(why, "the stored policies cannot be read; the startup waits for those of another node");
    let refusal = |outcome: &str| {
        format!(
            "the file {POLICIES_FILE:?} in the data path cannot be read ({why}), and {outcome}; \
             start another node of the cluster first, or restore the files {POLICIES_FILE}* from \
             a backup, or remove them and name the policies with -policy-file (without policies, \
             the node deletes the messages that retention keeps)"
        )
    };
    let document = fetch::newest(registry).await.ok_or_else(|| {
        refusal(&format!("no other node has sent policies within {:?}", fetch::WAIT_MAX))
    })?;
    let policies = parse_policies(&document.text).map_err(|error| {
        refusal(&format!("this build cannot read those of the other nodes ({error})"))
    })?;
    info!(origin = document.origin, version = document.version, "policies fetched");
    store(registry.data_path(), &document.encode());
    Ok((document, policies))
}

fn store(data_path: &DataPath, document: &[u8]) {
    if let Err(error) = data_path.replace_file(POLICIES_FILE, document, true) {
        warn!(%error, "cannot store the policies; after a restart another node must send them");
    }
}

/// Removes the last text of `-policy-file` if damage has destroyed it. No other node has it.
fn forget_lost_text(data_path: &DataPath) {
    if data_path.read_file(LAST_TEXT_FILE).is_err_and(|error| checked_files::is_lost(&error)) {
        warn!(
            file = LAST_TEXT_FILE,
            "the last text of -policy-file is damaged; that file is taken as at a first startup"
        );
        // If the file stays, it is not read either.
        let _ = data_path.disk().remove(LAST_TEXT_FILE);
    }
}

/// Checks the file of `-policy-file`, if `path` names one.
///
/// # Errors
///
/// One line that names the flag, the file and what is wrong.
pub(crate) fn check_file(path: &str) -> Result<(), String> {
    if path.is_empty() {
        return Ok(());
    }
    let checked = read_file(Path::new(path)).and_then(|text| match text.trim() {
        "" => Ok(()),
        _ => check_new_policies(&text),
    });
    checked.map_err(|error| format!("--policy-file {path:?}: {error}"))
}

/// Reads the policies of a data path; `None` if it has none.
///
/// # Errors
///
/// One line that says what is wrong with the file.
pub fn stored(data_path: &DataPath) -> Result<Option<(Document, Policies)>, String> {
    let bytes = data_path.read_file(POLICIES_FILE).map_err(|error| error.to_string())?;
    let Some(bytes) = bytes else { return Ok(None) };
    let document = Document::decode(&bytes).ok_or("it is damaged")?;
    let policies = parse_policies(&document.text)?;
    Ok(Some((document, policies)))
}

impl Registry {
    /// Checks that all members can read these policies, also those that are down.
    ///
    /// # Errors
    ///
    /// One line that names a member of an older version, and a spelling that it reads.
    pub(crate) fn check_members_read(&self, text: &str) -> Result<(), String> {
        let members = self.cluster().handle().members();
        let producers = members.iter().filter_map(|it| Some(&it.record.as_ref()?.producer));
        let older = producers.filter(|producer| !reads_all_spellings(&producer.version));
        check_readable_by(text, &Vec::from_iter(older.map(|producer| producer.node())))
    }

    /// Puts new policies of a user in force. `origin`: where the change was made.
    ///
    /// # Errors
    ///
    /// The text is wrong. One line says why.
    pub(crate) fn set_policies(&self, text: String, origin: &str) -> Result<(), String> {
        let now = u64::try_from(wall_ns() / 1_000_000).unwrap_or(0);
        let version = now.max(self.policies.document().version.saturating_add(1));
        let origin = origin[..origin.floor_char_boundary(ORIGIN_BYTES_MAX)].to_owned();
        self.adopt_policies(Document { version, text, origin })
    }

    /// Puts these policies in force if they are newer than the present ones.
    ///
    /// # Errors
    ///
    /// The text is wrong. Then nothing has changed.
    fn adopt_policies(&self, document: Document) -> Result<(), String> {
        let policies = Arc::new(parse_policies(&document.text)?);
        let creation = self.creating();
        let known = self.policies.document();
        if !document.replaces(&known) {
            return Ok(());
        }
        let is_same = document.text == known.text;
        let bytes = document.encode();
        if !is_same {
            info!(origin = document.origin, version = document.version, "policies changed");
            let at = (document.version / 1_000).cast_signed();
            let name = document.origin.clone();
            self.note_event(Event { at, kind: EventKind::Policies, name });
        }
        let snapshot = Snapshot { document, policies: Arc::clone(&policies) };
        self.policies.current.store(Arc::new(snapshot));
        store(self.data_path(), &bytes);
        if let Ok(None) = self.data_path().read_file(LAST_TEXT_FILE) {
            // With this empty file, a `-policy-file` that is named later counts as a change. If the
            // write fails, that file only gets a lower version.
            let _ = self.data_path().replace_file(LAST_TEXT_FILE, b"", false);
        }
        if policies.has_replicas() {
            self.activate_replication();
        }
        for topic in self.all_topics().iter().filter(|_| !is_same) {
            topic.set_policies(&policies);
            topic.set_replicas(self.replication_factor(topic.name()));
        }
        if !is_same {
            self.apply_home_policies();
        }
        drop(creation);
        self.policies.changed.notify_one();
        Ok(())
    }
}

/// The file of `-policy-file`, and what it looked like when it was last read.
#[derive(Debug)]
pub(crate) struct PolicyFile {
    path: PathBuf,
    seen: Option<FileStamp>,
    /// `None`: this node has never read a policy file.
    text: Option<String>,
    /// Whether the file has changed, but waits for older members to be upgraded.
    is_waiting: bool,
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
        let last = registry.data_path().read_file(LAST_TEXT_FILE).ok().flatten();
        let text = last.and_then(|last| String::from_utf8(last).ok());
        let mut file = Self { path, seen, text, is_waiting: false };
        let taken = read_file(&file.path).and_then(|text| file.take(text, registry));
        taken.map_err(|error| format!("--policy-file {:?}: {error}", file.path))?;
        let known = registry.policies.document();
        if file.text.as_ref().is_some_and(|text| *text != known.text) {
            let path = file.path.display();
            warn!(
                %path,
                newer = known.origin,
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
        let known = registry.policies.document();
        let origin = origin(&self.path);
        if text.trim().is_empty() && text != known.text {
            // A file looks like this while it is written, too.
            warn!(path = %self.path.display(), "an empty policy file removes no policies");
            return Ok(());
        }
        if text != known.text {
            check_new_policies(&text)?;
            match self.text.is_some() || known.origin == origin {
                true => registry.set_policies(text.clone(), &origin)?,
                false => registry.adopt_policies(Document {
                    version: first_seen(),
                    text: text.clone(),
                    origin,
                })?,
            }
        }
        if let Err(error) = registry.data_path().replace_file(LAST_TEXT_FILE, text.as_bytes(), true)
        {
            warn!(%error, "cannot store the text of the policy file");
        }
        self.text = Some(text);
        Ok(())
    }

    /// Checks the file each second, for ever.
    pub(crate) async fn watch(mut self, registry: Arc<Registry>) {
        crate::background::each_second(move || self.check(&registry)).await;
    }

    /// Applies the policies of a changed file. A wrong file changes nothing.
    fn check(&mut self, registry: &Registry) {
        let now = FileStamp::of(&self.path).ok();
        let has_changed = std::mem::replace(&mut self.seen, now) != now;
        if !std::mem::take(&mut self.is_waiting) && !has_changed {
            return;
        }
        let text = read_file(&self.path);
        if let Some(reason) =
            text.as_ref().ok().and_then(|it| registry.check_members_read(it).err())
        {
            // The file is read again each second, and reported only once.
            self.is_waiting = true;
            if has_changed {
                let path = self.path.display();
                warn!(%path, reason, "the changed policy file waits until all nodes are upgraded");
            }
        } else if let Err(error) = text.and_then(|text| self.take(text, registry)) {
            let path = self.path.display();
            error!(
                %path,
                %error,
                "the changed policy file is invalid; the previous policies stay in use"
            );
        }
    }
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
    origin.chars().take(ORIGIN_BYTES_MAX / 4).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_spelling_for_older_nodes_does_not_replace_the_users_own() {
        // The older spelling sorts before the first of these, and after the second.
        for retention in ["7d", "1d"] {
            let text = format!("[[policy]]\ntopic = '*'\nretention = \"{retention}\"\n");
            let own = Document { version: 7, text, origin: "n1".into() };
            let older = own.for_older_nodes();
            assert!(own.replaces(&older) && !older.replaces(&own), "{retention}");
            assert!(!own.replaces(&own) && !older.replaces(&older));
            assert!(Document { version: 8, ..older }.replaces(&own));
        }
    }

    #[test]
    fn what_is_sent_is_what_arrives() {
        let document = Document { version: 7, text: "# none\n".into(), origin: "n1 \u{e9}".into() };
        let bytes = document.encode();
        assert_eq!(Document::decode(&bytes), Some(document.clone()));
        for length in 0..9 {
            assert_eq!(Document::decode(&bytes[..length]), None, "cut at {length}");
        }
        assert!(document > Document { version: 6, text: "z".into(), ..Document::default() });
    }
}
