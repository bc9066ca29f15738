//! The data behind nsqlookupd's API. A node's routes and the web admin both read and change it.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::time::Duration;

use grapevine_protocol::documents::{
    DebugProducer, LookupAnswer, LookupDocument, Member, MembersDocument, NodeProducer, Producer,
};
use grapevine_protocol::{ChannelName, TopicName};

/// The data that the lookup API shows and changes.
///
/// All lists are sorted. The next read of the same source shows a change.
pub trait LookupSource: Send + Sync {
    /// The answer to `/lookup`; `None` if the topic was never registered or created.
    fn lookup(&self, topic: &str) -> Option<LookupDocument>;
    /// The same as it is sent. A source may keep it until the topic changes.
    fn answer(&self, topic: &str) -> Option<LookupAnswer> {
        self.lookup(topic).as_ref().map(LookupAnswer::new)
    }
    /// Every topic.
    fn topics(&self) -> Vec<String>;
    /// The channels of a topic; empty if the topic is unknown.
    fn channels(&self, topic: &str) -> Vec<String>;
    /// Every live producer with its topics.
    fn nodes(&self) -> Vec<NodeProducer>;
    /// All members of the cluster, including those that are down.
    fn members(&self) -> MembersDocument;
    /// The registration table: keys `client::`, `topic:<t>:`, `channel:<t>:<c>`.
    fn debug(&self) -> BTreeMap<String, Vec<DebugProducer>>;
    /// Registers the name of a topic. Returns false at the limit of names.
    fn create_topic(&self, topic: &TopicName) -> bool;
    /// Registers the names of a topic and its channel. Returns false at the limit of names.
    fn create_channel(&self, topic: &TopicName, channel: &ChannelName) -> bool;
    /// Removes a topic, its channels and their registrations.
    fn delete_topic(&self, topic: &str);
    /// Removes a channel and its registrations. Returns false if the channel is unknown.
    fn delete_channel(&self, topic: &TopicName, channel: &ChannelName) -> bool;
    /// Hides a producer (`broadcast_address:http_port`) from a topic for a while.
    fn tombstone(&self, topic: &str, node: &str);
    /// Time since this data was last compared with another member's; `None`: never.
    fn age(&self) -> Option<Duration>;
    /// Waits for changes of [`lookup`](Self::lookup); `None` if there are too many watches.
    fn watch(&self, topic: &str) -> Option<Box<dyn TopicWatch>>;

    /// `host:port` of the TCP and HTTP ports of all members. Servers that have merely registered
    /// are not among them.
    ///
    /// A member that is down counts, because it may only be cut off from this one. But if its
    /// address is listed, another server has it now.
    fn member_addresses(&self) -> Vec<String> {
        let mut members = self.members().members;
        members.retain(|member| member.producer.stores_messages());
        let (down, up): (Vec<_>, Vec<_>) = members.into_iter().partition(Member::is_down);
        let mut all = BTreeSet::from_iter(down.iter().flat_map(|it| addresses(&it.producer)));
        if !all.is_empty() {
            for address in self.nodes().iter().flat_map(|it| addresses(&it.producer)) {
                all.remove(&address);
            }
        }
        all.extend(up.iter().flat_map(|it| addresses(&it.producer)));
        all.into_iter().collect()
    }
}

fn addresses(producer: &Producer) -> [String; 2] {
    [producer.tcp_address(), producer.http_address()]
}

/// Waits for changes of a topic's answer since the watch was created.
pub trait TopicWatch: Send {
    /// Resolves when the answer may have changed since the last call. False: the node stops.
    fn changed(&mut self) -> Pin<Box<dyn Future<Output = bool> + Send + '_>>;
}
