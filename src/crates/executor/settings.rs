//! Makes and stores cluster settings: the pauses, deletions and replication factors that operators
//! request.
//!
//! The replicator passes them on to all nodes. Two files preserve them over restarts.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use grapevine_gossip::NodeId;
use grapevine_protocol::TopicName;
use grapevine_replication::{FactorSetting, Input, REPLICAS_MAX, Setting, Subject};
use grapevine_storage::{SharedText, SmallFile, checked_files};
use tracing::{debug, error, warn};

use crate::{Executor, Host};

/// File with one line for each setting: topic, subject, time, node, whether it pauses.
const SETTINGS_FILE: &str = "pauses-and-deletions";

/// File with one line for each factor setting: topic, time, node, replication factor.
const FACTORS_FILE: &str = "replicas-of-topics";

const NS_PER_MS: i64 = 1_000_000;

/// Which of the two files must be written again.
#[derive(Debug, Default)]
pub(crate) struct UnsavedSettings {
    has_settings: AtomicBool,
    has_factors: AtomicBool,
}

impl UnsavedSettings {
    pub(crate) fn note_setting(&self) {
        self.has_settings.store(true, Ordering::Relaxed);
    }

    pub(crate) fn note_factor(&self) {
        self.has_factors.store(true, Ordering::Relaxed);
    }
}

impl<H: Host> Executor<'_, H> {
    /// Whether the latest setting in the cluster pauses a topic or channel.
    pub(crate) fn is_paused(self, subject: &Subject) -> bool {
        self.host().is_paused_in_cluster(subject)
            || self.host().replicator().settings().is_paused(subject)
    }

    /// Whether a setting pauses a topic or channel. For a deletion: the topic or any channel of it.
    pub fn has_pause_setting(self, subject: &Subject) -> bool {
        let replicator = self.host().replicator();
        let settings = replicator.settings();
        match subject {
            Subject::Deletion(topic) => {
                settings.iter().any(|(of, _)| of.topic() == topic && settings.is_paused(of))
            }
            Subject::Topic(_) | Subject::Channel(..) => settings.is_paused(subject),
        }
    }

    /// Writes the settings without waiting for the replicator to report their change.
    pub fn save_settings_now(self) {
        self.state().unsaved_settings().note_setting();
        self.save_settings();
    }

    /// Tells all nodes of a pause, of its end, or of a deletion.
    pub fn change_setting(self, subject: &Subject, is_paused: bool) {
        let now = self.host().now();
        let node = self.state().me();
        let mut replicator = self.host().replicator();
        let before = replicator.settings().get(subject);
        let deleted_at = replicator.settings().deleted_at(subject.topic());
        // Most channels are deleted without ever having been paused.
        if is_paused || before.is_some() || matches!(subject, Subject::Deletion(_)) {
            let earliest = before.map_or(0, |setting| setting.at).max(deleted_at).saturating_add(1);
            let at = u64::try_from(now.wall / NS_PER_MS).unwrap_or(0).max(earliest);
            replicator.handle(now.mono, Input::Setting(subject, Setting { at, node, is_paused }));
            self.host().wake_driver();
        }
    }

    /// Sets the replication factor of a topic, at every node; 0: as policies and flags say. Returns
    /// `false` if there are too many such topics.
    pub fn set_factor(self, topic: &TopicName, factor: u8) -> bool {
        let now = self.host().now();
        let node = self.state().me();
        let mut replicator = self.host().replicator();
        let before = replicator.factor_setting(topic).map_or(0, |factor_setting| factor_setting.at);
        let at = u64::try_from(now.wall / NS_PER_MS).unwrap_or(0).max(before.saturating_add(1));
        let factor_setting = FactorSetting { at, node, factor };
        replicator.handle(now.mono, Input::FactorSetting { topic, factor_setting });
        self.host().wake_driver();
        replicator.factor_setting(topic) == Some(factor_setting)
    }

    /// All replication factors, as their file has them.
    pub fn factors_text(self) -> String {
        let replicator = self.host().replicator();
        String::from_iter(replicator.factor_settings().map(|(topic, factor_setting)| {
            let FactorSetting { at, node, factor } = factor_setting;
            format!("{topic} {at} {node} {factor}\n")
        }))
    }

    /// Takes the newer replication factors of a [`factors_text`](Self::factors_text).
    pub fn merge_factors(self, text: &str) {
        for line in text.lines() {
            match parse_factor(line) {
                Some((topic, factor_setting)) => {
                    self.submit(Input::FactorSetting { topic: &topic, factor_setting })
                }
                None => warn!(
                    file = FACTORS_FILE,
                    line, "invalid replication factor of a topic; line skipped"
                ),
            }
        }
    }

    /// Writes the files that lack new settings, replication factors or claims.
    pub fn save_settings(self) {
        let host = self.host();
        self.save_homes();
        self.save_nodes();
        let unsaved = self.state().unsaved_settings();
        if unsaved.has_settings.swap(false, Ordering::Relaxed) {
            let text =
                String::from_iter(host.replicator().settings().iter().map(|(of, setting)| {
                    let Setting { at, node, is_paused } = setting;
                    format!("{} {} {at} {node} {is_paused}\n", of.topic(), of.key())
                }));
            if let Err(error) = host.replace_file(SETTINGS_FILE, text.as_bytes(), false) {
                unsaved.note_setting();
                debug!(%error, "cannot store the latest pauses and deletions on this node");
            }
        }
        if unsaved.has_factors.swap(false, Ordering::Relaxed) {
            let text = self.factors_text();
            if let Err(error) = host.replace_file(FACTORS_FILE, text.as_bytes(), host.is_fsync()) {
                unsaved.note_factor();
                error!(%error, "cannot save the replication factors of topics; trying again");
            }
        }
    }

    fn save_nodes(self) {
        let host = self.host();
        let mut replicator = host.replicator();
        let Some(text) = replicator.take_unsaved_nodes() else { return };
        host.small_files().stage(SmallFile::ExpectedNodes, text, host.is_fsync());
        drop(replicator);
        host.small_files().flush(SmallFile::ExpectedNodes);
    }

    /// Reads which nodes are expected. Returns whether damage has destroyed that.
    fn load_nodes(self, addresses: Vec<String>) -> io::Result<bool> {
        let saved = self.host().small_files().read_shared(SmallFile::ExpectedNodes)?;
        let text = match &saved {
            SharedText::Intact(text) => text.as_str(),
            SharedText::Lost => "",
        };
        self.host().replicator().restore_nodes(text, addresses);
        Ok(saved == SharedText::Lost)
    }

    /// Reads the settings, replication factors, claims and expected nodes from before this start.
    /// Returns whether damage has destroyed any, which the other nodes then send on their streams.
    ///
    /// `addresses` are those by which operators know this node, its HTTP address first. A node that
    /// starts on an empty disk replaces the one that had them.
    ///
    /// # Errors
    ///
    /// A file cannot be read.
    pub fn load_settings(self, addresses: Vec<String>) -> io::Result<bool> {
        let are_nodes_lost = self.load_nodes(addresses)?;
        let are_homes_lost = self.load_homes()?;
        let factors = self.read_unless_lost(FACTORS_FILE)?;
        let settings = self.read_unless_lost(SETTINGS_FILE)?;
        if factors.is_none() {
            self.state().unsaved_settings().note_factor();
        }
        if settings.is_none() {
            self.state().unsaved_settings().note_setting();
        }
        self.merge_factors(factors.as_deref().unwrap_or_default());
        for line in settings.as_deref().unwrap_or_default().lines() {
            match parse(line) {
                Some((subject, setting)) => self.submit(Input::Setting(&subject, setting)),
                None => {
                    warn!(file = SETTINGS_FILE, line, "not a pause or a deletion; line skipped")
                }
            }
        }
        Ok(are_nodes_lost || are_homes_lost || factors.is_none() || settings.is_none())
    }

    /// The text of a small file, which is empty if there is no file. `None`: damage has destroyed
    /// it, and the caller must have it written again.
    pub(crate) fn read_unless_lost(self, file: &str) -> io::Result<Option<String>> {
        match self.host().read_file(file) {
            Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned())),
            Err(error) if checked_files::is_lost(&error) => {
                checked_files::warn_of_loss(file);
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}

fn parse_factor(line: &str) -> Option<(TopicName, FactorSetting)> {
    let [topic, at, node, factor] = *line.split(' ').collect::<Vec<_>>() else { return None };
    let node = NodeId(u64::from_str_radix(node, 16).ok()?);
    let factor = factor.parse().ok().filter(|&number| number <= REPLICAS_MAX)?;
    Some((TopicName::new(topic).ok()?, FactorSetting { at: at.parse().ok()?, node, factor }))
}

fn parse(line: &str) -> Option<(Subject, Setting)> {
    let [topic, key, at, node, is_paused] = *line.split(' ').collect::<Vec<_>>() else {
        return None;
    };
    let node = NodeId(u64::from_str_radix(node, 16).ok()?);
    let setting = Setting { at: at.parse().ok()?, node, is_paused: is_paused.parse().ok()? };
    Some((Subject::of(TopicName::new(topic).ok()?, key)?, setting))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_that_was_not_written_by_a_node_is_skipped() {
        let (subject, setting) = parse("orders +pause 17 00000000000000a1 true").unwrap();
        assert_eq!(subject, Subject::Topic(TopicName::new("orders").unwrap()));
        assert_eq!(setting, Setting { at: 17, node: NodeId(0xa1), is_paused: true });
        for line in ["", "orders c 17 a1", "orders +other 17 a1 true", "orders c 17 a1 true 1"] {
            assert_eq!(parse(line), None, "{line}");
        }
    }

    #[test]
    fn a_line_that_is_no_factor_is_skipped() {
        let (topic, factor_setting) = parse_factor("orders 17 00000000000000a1 3").unwrap();
        assert_eq!(
            (&*topic, factor_setting),
            ("orders", FactorSetting { at: 17, node: NodeId(0xa1), factor: 3 })
        );
        let lines =
            ["", "orders", "orders 17 a1", "orders 17 a1 8", "no/name 17 a1 3", "orders 17 a1 3 4"];
        for line in lines {
            assert_eq!(parse_factor(line), None, "{line}");
        }
    }
}
