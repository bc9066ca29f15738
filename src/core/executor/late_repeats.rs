//! Finishes a message that comes late, if its publisher has retried it and a home has stored that.

use std::collections::BTreeMap;
use std::sync::Arc;

use grapevine_broker::LateRepeat;
use grapevine_hooks::{mutant, sometimes};
use grapevine_protocol::{ChannelName, TopicName};
use grapevine_replication::{Chapter, Input};
use grapevine_storage::{Finished, Ranges, Reader, Retries};

use crate::{Executor, Host, HostedTopic as _};

/// Most retries of a topic that go to its replicas in one round.
const RETRIES_PER_ROUND: usize = 5_000;

/// The seqs of the late messages in one chapter that give way.
#[derive(Default)]
struct Repeats {
    all: Vec<u64>,
    by_channel: BTreeMap<ChannelName, Vec<u64>>,
}

impl<H: Host> Executor<'_, H> {
    /// Call this before a home delivers again, when all late messages are there.
    pub(crate) fn finish_late_repeats(self, topic: &Arc<H::Topic>) {
        mutant!(DeliversLateRepeats, return);
        let found = topic.stored().lock().take_late_repeats();
        let mut by_chapter = BTreeMap::<_, Repeats>::new();
        let is_safe = |repeat: &&LateRepeat| {
            let min = self.min_replicas(topic.name());
            self.host().replicator().is_retry_safe(topic.name(), repeat.stored, min)
        };
        for of_key in &found {
            let mut channels = of_key[0].channels.to_vec();
            for repeat in of_key.iter().take_while(is_safe) {
                let (name, seq) = repeat.late;
                let repeats = by_chapter.entry(name).or_default();
                repeats.all.push(seq);
                channels.retain(|channel| repeat.channels.contains(channel));
                for channel in &channels {
                    repeats.by_channel.entry(channel.clone()).or_default().push(seq);
                }
            }
        }
        for (name, Repeats { all, by_channel }) in by_chapter {
            sometimes!("late_repeat_finished");
            let chapter = &Chapter::of(topic.name(), name);
            let listed = self.host().replicator().finished(chapter).cloned().unwrap_or_default();
            let mut finished = Finished::new();
            for (channel, seqs) in by_channel {
                finished.insert(Reader::Channel(channel), ranges(seqs));
            }
            finished.retain(|reader, _| listed.contains_key(reader));

            for (reader, done) in &finished {
                for replay in reader.channel().iter().flat_map(|it| self.replays_in(chapter, it)) {
                    self.submit(Input::Finished { chapter, reader: &replay, done });
                }
                self.submit(Input::Finished { chapter, reader, done });
            }
            self.apply_updates(chapter, &finished);
            self.change(topic, |core, _, _| core.exclude_from_replays(name, &ranges(all)));
        }
    }

    /// Sends the replicas of a home the retries that it has stored since the last call.
    pub(crate) fn replicate_retries(self, name: &TopicName) {
        let Some(first) = self.host().replicator().homes_mut().first_unreplicated_retry(name)
        else {
            return;
        };
        let Some(topic) = self.host().topic(name) else { return };
        // A disk that hangs must not hold the other topics up.
        let core = self.host().try_lock(&topic);
        let lists = core.map(|core| core.export_retries(first, RETRIES_PER_ROUND));
        if let Some(lists) = lists.filter(|lists| !lists.is_empty()) {
            let min = self.min_replicas(name);
            self.host().replicator().replicate_retries(name, &lists, min);
            self.host().wake_driver();
        }
    }

    /// Remembers the retries that another node has sent.
    pub(crate) fn add_retries(self, name: &TopicName, retries: &Retries) {
        let newest = retries.records.iter().map(|record| record.wall).max();
        let newest = newest.filter(|_| self.state().homes().shares_ids(name));
        if let Some(topic) = newest.and_then(|wall| self.topic_for_ids(name, wall)) {
            sometimes!("retries_inherited");
            topic.stored().lock().import_retries(retries);
        }
    }

    pub(crate) fn min_replicas(self, topic: &TopicName) -> usize {
        self.host().replica_target(topic).min.into()
    }
}

fn ranges(mut seqs: Vec<u64>) -> Ranges {
    seqs.sort_unstable();
    seqs.into_iter().map(|seq| (seq, seq + 1)).collect()
}
