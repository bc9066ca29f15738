//! Reads the policies of the data path at a start. They come before all other settings, because a
//! topic must not be loaded without them.

use std::sync::Arc;

use grapevine_broker::Policies;
use grapevine_config::parse_policies;
use grapevine_replication::{Entry, RemoteSettings, Section};
use grapevine_storage::{DataPath, SmallFile};
use tracing::{info, warn};

use super::fetch;
use super::policy_file::forget_lost_text;
use crate::registry::Registry;

/// Puts the stored policies in force. Call it before topics are loaded.
///
/// # Errors
///
/// One line that names the file, and what is wrong.
pub(crate) async fn open(registry: &Arc<Registry>) -> Result<(), String> {
    forget_lost_text(registry.data_path());
    match stored(registry.data_path()) {
        Ok(None) => {}
        Ok(Some((entry, policies))) => registry.restore_policies(&entry, policies),
        Err(why) => fetch_again(registry, &why).await?,
    }
    Ok(())
}

/// Replaces the policies that cannot be read with those of another node. A node must not start
/// without them: it would remove the messages that `retention` keeps.
async fn fetch_again(registry: &Arc<Registry>, why: &str) -> Result<(), String> {
    warn!(why, "the stored policies cannot be read; the startup waits for those of another node");
    let Some(entry) = fetch::newest(registry).await else {
        let file = SmallFile::Policies.name();
        return Err(format!(
            "the file {file:?} in the data path cannot be read ({why}), and no other node has sent \
             policies within {:?}; start another node of the cluster first, or restore the files \
             {file}* from a backup, or remove them and name the policies with -policy-file \
             (without policies, the node deletes the messages that retention keeps)",
            fetch::WAIT_MAX
        ));
    };
    info!(version = entry.at(), "policies fetched");
    let merged = registry.executor().merge_settings(RemoteSettings::of_policies(entry));
    merged.map(drop).map_err(|refusal| refusal.to_string())
}

/// Reads the policies of a data path; `None` if it has none.
///
/// # Errors
///
/// One line that says what is wrong with the file.
pub fn stored(data_path: &DataPath) -> Result<Option<(Entry, Policies)>, String> {
    let bytes = data_path.small_files().read(SmallFile::Policies).map_err(|it| it.to_string())?;
    let Some(decoded) = bytes.and_then(|bytes| Section::Policies.decode(&bytes).pop()) else {
        return Ok(None);
    };
    let (_, entry) = decoded.ok_or("it is damaged")?;
    let policies = parse_policies(entry.policies().expect("the section has only policies").text())?;
    Ok(Some((entry, policies)))
}
