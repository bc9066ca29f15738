//! Loads a topic from its files.

use std::io;
use std::sync::Arc;

use grapevine_protocol::TopicName;
use grapevine_storage::{Disk, Journal, Log, TopicFiles};

use crate::{FileOptions, Loss, Notice, Now, Settings, StoredTopic, Topic, TopicOwner, missing};

impl<D: Disk> StoredTopic<D> {
    /// Loads a topic. Also returns the highest message id found.
    ///
    /// Damaged parts are reported to `owner` and skipped. Their messages are lost, or come again.
    ///
    /// # Errors
    ///
    /// A file cannot be read.
    pub fn load(
        name: TopicName,
        files: TopicFiles<D>,
        options: FileOptions,
        settings: Arc<Settings>,
        now: Now,
        owner: &dyn TopicOwner,
    ) -> io::Result<(Self, u64)> {
        let (log, recovery) = Log::open(files.log, options.log.clone())?;
        owner.tell(Notice::Opened(&recovery));
        let side = match files.side.list()?.is_empty() {
            true => None,
            false => Some(Log::open(files.side.clone(), options.side.clone())?.0),
        };
        let (journal, found) = Journal::open(files.journal)?;
        found.flaws.iter().for_each(|flaw| owner.tell(Notice::Lost(Loss::File(flaw))));
        let logs = [Some(&log), side.as_ref()].into_iter().flatten();
        let messages = logs.map(|log| log.end().seq - log.start().seq).sum();
        for (channel, _) in found.channels.iter().filter(|(_, found)| found.state.is_none()) {
            owner.tell(Notice::Lost(Loss::Channel { channel, messages }));
        }
        let is_lost = found.topic.is_none() && (!found.channels.is_empty() || log.end().seq > 0);
        if is_lost {
            owner.tell(Notice::Lost(Loss::Topic));
        }
        for lost in missing(&log, side.as_ref(), &found)? {
            owner.tell(Notice::Lost(Loss::Messages(&lost)));
        }
        let core = Topic::recover(name, log, side, found, settings, now)?;
        let highest_id = recovery.highest_id.max(core.highest_held_id());
        let topic = Self::new(core, Some((journal, files.side)), options);
        topic.lacks_channels.store(is_lost, std::sync::atomic::Ordering::Relaxed);
        Ok((topic, highest_id))
    }
}
