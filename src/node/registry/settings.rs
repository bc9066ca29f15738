//! What topics need from the settings of the cluster: policies, pauses and replication factors.

use std::sync::Arc;

use grapevine_broker::Policies;
use grapevine_config::ReplicasRule;
use grapevine_protocol::{TopicName, is_ephemeral};
use grapevine_replication::{Input, Setting, Subject};

use super::Registry;

/// What has set the replication factor of a topic.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum FactorSource {
    /// `POST /topic/replicas`.
    Request,
    /// A policy with `replicas`.
    Policy,
    /// `-replicas`, or its default.
    Flag,
}

impl FactorSource {
    /// Its name in answers to operators.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Request => "request",
            Self::Policy => "policy",
            Self::Flag => "flag",
        }
    }
}

impl Registry {
    /// The policies in force.
    pub(crate) fn policies(&self) -> Arc<Policies> {
        self.policies.policies()
    }

    /// Whether a topic or a channel must begin paused.
    pub(crate) fn is_paused_in_cluster(&self, queue: &Subject) -> bool {
        self.pauses.is_paused(queue)
    }

    /// The highest replication factor that `--replicas` gives to any topic.
    pub(crate) fn most_replicas(&self) -> u8 {
        ReplicasRule::most_replicas(&self.options.replication.replicas)
    }

    /// Tells all nodes with replicas of a pause, of its end, or of a deletion.
    pub(crate) fn change_setting(&self, subject: &Subject, is_paused: bool) {
        if self.replication.is_active() {
            self.executor().change_setting(subject, is_paused);
        } else if !is_paused {
            self.end_inactive_pauses(subject);
        }
    }

    /// Notes a resume or a deletion while replication is inactive, if it ends a pause from an
    /// earlier drain or from earlier replicas. That pause would come back with the next drain.
    pub(crate) fn end_inactive_pauses(&self, subject: &Subject) {
        if !self.replication.is_active() && self.executor().has_pause_setting(subject) {
            self.executor().change_setting(subject, false);
            self.save_inactive_settings();
        }
    }

    /// Lets a resume of the whole cluster win against older settings, also those that come later.
    pub(crate) fn adopt_resume(&self, queue: &Subject, resume: Setting) {
        let was_paused = self.executor().has_pause_setting(queue);
        self.replication.submit(self.clock.moment(), Input::Setting(queue, resume));
        if was_paused && !self.replication.is_active() {
            self.save_inactive_settings();
        }
    }

    /// The driver saves the settings only while replication is active.
    fn save_inactive_settings(&self) {
        let _saving = self.saving_settings.lock();
        self.executor().save_settings_now();
    }

    /// Sets the replication factor of a topic, at every node; 0: as policies and flags say. Returns
    /// `false` if there are too many such topics.
    pub(crate) fn set_replication_factor(&self, topic: &TopicName, replicas: u8) -> bool {
        self.activate_replication(); // so that other nodes hear of the replication factor
        self.executor().set_factor(topic, replicas)
    }

    /// Takes the replication factors of another node that are newer.
    pub(crate) fn merge_replication_factors(&self, text: &str) {
        if !text.is_empty() {
            self.executor().merge_factors(text);
            self.activate_replication();
        }
    }

    /// Number of nodes that should have the messages of a topic.
    pub(crate) fn replication_factor(&self, topic: &str) -> u8 {
        let (factor, _) = self.replication_factor_with_source(topic);
        factor
    }

    /// The replication factor of a topic, and what has set it.
    pub(crate) fn replication_factor_with_source(&self, topic: &str) -> (u8, FactorSource) {
        let factor_setting = self
            .replication
            .lock()
            .core
            .factor_setting(topic)
            .filter(|factor_setting| factor_setting.factor > 0);
        match (factor_setting, self.policies().replicas(topic)) {
            _ if is_ephemeral(topic) => (1, FactorSource::Flag),
            (Some(factor_setting), _) => (factor_setting.factor, FactorSource::Request),
            (None, Some(replicas)) => (replicas, FactorSource::Policy),
            (None, None) => (
                ReplicasRule::replicas_of(&self.options.replication.replicas, topic),
                FactorSource::Flag,
            ),
        }
    }
}
