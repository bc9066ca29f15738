//! Answers nsqlookupd's API from the gossip view.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::time::Duration;

use grapevine_gossip::agent::Watch;
use grapevine_gossip::{Lookup, ProducerId};
use grapevine_http::{LookupSource, TopicWatch};
use grapevine_protocol::documents::{
    DebugProducer, LookupAnswer, LookupDocument, Member, MemberMove, MembersDocument, NodeProducer,
};
use grapevine_protocol::{ChannelName, TopicName};

use super::ClusterLink;

/// Reads the gossip view, writes through the gossip handle; never waits for another node.
impl LookupSource for ClusterLink {
    fn lookup(&self, topic: &str) -> Option<LookupDocument> {
        self.view().lookup(topic).map(Lookup::into_document)
    }

    fn answer(&self, topic: &str) -> Option<LookupAnswer> {
        self.view().answer(topic)
    }

    fn topics(&self) -> Vec<String> {
        self.view().topics()
    }

    fn channels(&self, topic: &str) -> Vec<String> {
        self.view().channels(topic)
    }

    fn nodes(&self) -> Vec<NodeProducer> {
        let nodes = self.view().nodes().into_iter().map(|node| {
            let (topics, tombstones) = node.topics.into_iter().unzip();
            NodeProducer { producer: node.producer.document(), tombstones, topics }
        });
        nodes.collect()
    }

    fn members(&self) -> MembersDocument {
        let members = self.handle().members();
        let node = members.first().map(|own| own.node.to_string()).unwrap_or_default();
        let members = members.into_iter().map(|member| Member {
            node: member.node.to_string(),
            gossip_address: member.address.to_string(),
            state: member.state.name().to_owned(),
            draining: member.record.as_ref().is_some_and(|record| record.draining),
            epoch: member.epoch,
            revision: member.version,
            uses_key: member.record.as_ref().map_or(0, |record| record.keys.used()),
            accepts_keys: member.record.as_ref().map_or_else(Vec::new, |it| it.keys.accepted()),
            producer: member.record.map(|record| record.producer.document()).unwrap_or_default(),
        });
        let moves = self.handle().recent_transitions().into_iter().map(|one| MemberMove {
            at: one.at,
            node: one.node.to_string(),
            gossip_address: one.address.to_string(),
            what: one.kind.as_str().to_owned(),
        });
        let cluster = self.handle().cluster_id().to_string();
        MembersDocument { node, cluster, members: members.collect(), moves: moves.collect() }
    }

    fn debug(&self) -> BTreeMap<String, Vec<DebugProducer>> {
        self.handle().debug_table()
    }

    fn create_topic(&self, topic: &TopicName) -> bool {
        self.handle().write(|own| own.try_register(ProducerId::NAMES, topic, None))
    }

    fn create_channel(&self, topic: &TopicName, channel: &ChannelName) -> bool {
        self.handle().write(|own| own.try_register(ProducerId::NAMES, topic, Some(channel)))
    }

    fn delete_topic(&self, topic: &str) {
        self.name_deleted(topic, None);
        self.handle().write(|own| own.delete_registrations(topic, None));
    }

    fn delete_channel(&self, topic: &TopicName, channel: &ChannelName) -> bool {
        self.name_deleted(topic, Some(channel));
        self.handle().delete_channel_registrations(topic, channel)
    }

    fn tombstone(&self, topic: &str, node: &str) {
        self.handle().write(|own| own.tombstone(topic, node));
    }

    fn age(&self) -> Option<Duration> {
        self.view().gossip_age()
    }

    fn watch(&self, topic: &str) -> Option<Box<dyn TopicWatch>> {
        Some(Box::new(GossipWatch(self.handle().watch(topic)?)))
    }
}

/// Waits for changes of a topic in the gossip view.
struct GossipWatch(Watch);

impl TopicWatch for GossipWatch {
    fn changed(&mut self) -> Pin<Box<dyn Future<Output = bool> + Send + '_>> {
        Box::pin(self.0.changed())
    }
}
