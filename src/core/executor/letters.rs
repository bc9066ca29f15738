//! Returns dead letters to their channel.

use std::sync::Arc;

use grapevine_broker::{BatchEnd, PublishError, ReplicationHandle, Wakes, origin_of_return};
use grapevine_storage::StoredMessage;

use crate::host::DiskOf;
use crate::publish::TopicReplication;
use crate::{Executor, Host, HostedTopic as _};

impl<'a, H: Host> Executor<'a, H> {
    /// Stores dead letters for one channel alone, with replicas if `in_chapter`. Returns their end,
    /// and the handle that knows who waits for those replicas. `None`: there is no such channel.
    ///
    /// # Errors
    ///
    /// The disk's error, or too few nodes for the replicas. They may be delivered all the same.
    pub fn return_letters(
        self,
        topic: &'a Arc<H::Topic>,
        channel: &str,
        mut letters: Vec<StoredMessage<'static>>,
        in_chapter: bool,
    ) -> Result<Option<(BatchEnd, TopicReplication<'a, H>)>, PublishError> {
        let now = self.host().now();
        for letter in &mut letters {
            // The same letter may be stored twice, so each gets a new id.
            letter.id = self.host().ids().reserve(1, now.wall);
            letter.origin = origin_of_return(now.wall).into();
        }

        let mut wakes = Wakes::default();
        let mut handle = self.replication_handle(topic, now);
        let wanted = in_chapter.then_some(&mut handle as &mut dyn ReplicationHandle<DiskOf<H>>);
        let owner = self.host().owner(topic);
        let returned =
            topic.stored().return_to_channel(channel, &letters, wanted, now, &mut wakes, &owner);
        // Before the records go out, their replicas must know that other channels need none of
        // them.
        self.change(topic, |_, _, _| ());
        // Consumers wake after the save, so that each message is stored before it is finished.
        wakes.wake();
        Ok(returned?.map(|end| (end, handle)))
    }
}
