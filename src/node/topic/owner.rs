//! Passes events of a topic's files to the node's log and health.

use grapevine_broker::{Loss, Notice, TopicOwner};
use grapevine_protocol::TopicName;
use grapevine_storage::{Damage, Flaw, JOURNAL_FILE, Recovery};
use tracing::{error, info, warn};

use crate::registry::Registry;

/// The node as the owner of the topic `name`.
pub(crate) struct Owner<'a> {
    pub(crate) name: &'a TopicName,
    pub(crate) registry: &'a Registry,
}

impl TopicOwner for Owner<'_> {
    fn tell(&self, notice: Notice<'_>) {
        let topic = self.name;
        let health = self.registry.health();
        match notice {
            Notice::Tried(task, it) => health.tried(task.into(), Some(topic), it.as_ref().err()),
            Notice::Deleted => health.forget(topic),
            Notice::LimitReached => {
                warn!(%topic, "policies are refusing or dropping messages; /metrics counts them");
            }
            Notice::Compacted => info!(%topic, "old unfinished messages compacted"),
            Notice::NotRemoved { segment, error } => {
                error!(%topic, segment, %error, "cannot remove a finished segment");
            }
            Notice::Damaged(damaged) => report_damage(topic, damaged),
            Notice::Opened(recovery) => report_recovery(topic, recovery),
            Notice::Lost(loss) => report_loss(topic, &loss),
        }
    }
}

fn report_loss(topic: &TopicName, loss: &Loss<'_>) {
    match *loss {
        Loss::File(Flaw { file, reason }) => {
            warn!(%topic, file, reason, "damaged saved state skipped; messages may be redelivered");
        }
        Loss::Channel { channel, messages } => {
            warn!(
                %topic,
                channel,
                messages,
                "a channel's state is lost; its messages will be redelivered"
            );
        }
        Loss::Topic => warn!(
            %topic, file = JOURNAL_FILE,
            "the topic's state is lost; it is not paused, and its next channels get all messages"
        ),
        Loss::Messages(lost) => {
            let file = &lost.file;
            let messages = lost.messages;
            warn!(
                %topic, file, messages,
                "messages are missing; their file was deleted or truncated"
            );
        }
    }
}

fn report_recovery(topic: &TopicName, recovery: &Recovery) {
    if let Some(file) = &recovery.emptied {
        warn!(
            %topic, file,
            "empty segment removed; any messages in it were lost in a power failure"
        );
    } else if recovery.torn_bytes > 0 {
        let bytes = recovery.torn_bytes;
        warn!(%topic, bytes, "incomplete write at the end of the log truncated");
    }
    report_damage(topic, &recovery.damaged);
}

fn report_damage(topic: &TopicName, damaged: &[Damage]) {
    for damage in damaged {
        warn!(
            %topic,
            segment = damage.segment,
            offset = damage.offset,
            bytes = damage.bytes,
            messages = damage.messages,
            reason = damage.reason,
            "damaged part of the log skipped"
        );
    }
}
