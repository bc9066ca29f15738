//! Finishes a message that comes late, if its publisher has retried it and the home has stored
//! that.

use std::collections::BTreeMap;
use std::sync::Arc;

use grapevine_broker::LateRepeat;
use grapevine_hooks::{mutant, sometimes};
use grapevine_protocol::TopicName;
use grapevine_replication::{Chapter, Input};
use grapevine_storage::Ranges;

use crate::{Executor, Host, HostedTopic as _};

impl<H: Host> Executor<'_, H> {
    /// Call this before a home delivers again, when all late messages are there.
    pub(crate) fn finish_late_repeats(self, topic: &Arc<H::Topic>) {
        mutant!(DeliversLateRepeats, return);
        let mut core = topic.stored().lock();
        let found = core.take_late_repeats();
        if found.is_empty() {
            return;
        }
        let channels = core.channels_with_retries().to_vec();
        drop(core);
        let mut by_chapter = BTreeMap::<_, Vec<_>>::new();
        let is_safe = |repeat: &&LateRepeat| self.is_retry_safe(topic.name(), repeat);
        for repeat in found.iter().flat_map(|of_key| of_key.iter().rev().take_while(is_safe)) {
            let (name, seq) = repeat.late;
            by_chapter.entry(name).or_default().push((seq, seq + 1));
        }
        for (name, mut seqs) in by_chapter {
            seqs.sort_unstable();
            sometimes!("late_repeat_finished");
            let chapter = &Chapter::of(topic.name(), name);
            let done = &Ranges::from_iter(seqs);
            let mut listed =
                self.host().replicator().finished(chapter).cloned().unwrap_or_default();
            listed.retain(|channel, _| channels.contains(channel));
            for (channel, finished) in &mut listed {
                finished.clone_from(done);
                self.submit(Input::Finished { chapter, channel, done });
            }
            self.apply_updates(chapter, &listed);
            self.change(topic, |core, _, _| core.exclude_from_replays(name, done));
        }
    }

    /// Whether the stored message is as safe as an `OK` promises. The late one may have got an
    /// `OK`.
    fn is_retry_safe(self, topic: &TopicName, repeat: &LateRepeat) -> bool {
        let (Some(name), seq) = repeat.stored else { return true };
        let min = usize::from(self.host().replica_target(topic).min);
        self.host().replicator().is_durable(&Chapter::of(topic, name), seq..seq + 1, min)
    }
}
