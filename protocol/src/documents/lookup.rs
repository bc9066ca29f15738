//! nsqlookupd's documents about the cluster.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// `GET /info` of nsqlookupd.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct VersionDocument {
    /// [`VERSION`](crate::VERSION)
    pub version: String,
}

/// `GET /topics`
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct TopicsDocument {
    /// Every known topic.
    pub topics: Vec<String>,
}

/// `GET /channels?topic=`
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct ChannelsDocument {
    /// Every known channel of the topic.
    pub channels: Vec<String>,
}

/// `GET /lookup?topic=`
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct LookupDocument {
    /// Every known channel of the topic.
    pub channels: Vec<String>,
    /// The live nodes that hold the topic.
    pub producers: Vec<Producer>,
}

/// A [`LookupDocument`] as it is sent, with its index. Clones share the text.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct LookupAnswer {
    json: Bytes,
    index: u64,
}

impl LookupAnswer {
    /// Encodes `document`.
    pub fn new(document: &LookupDocument) -> Self {
        // The text may be kept for long, so it has no spare capacity.
        let json = Bytes::from(crate::go_json(document).into_boxed_slice());
        let index = crate::stable_hash(&json).max(1);
        Self { json, index }
    }

    /// The header `X-NSQ-Gossip-Index`: a hash of the text, which is never 0.
    pub const fn index(&self) -> u64 {
        self.index
    }

    /// The body of the response.
    pub fn into_json(self) -> Bytes {
        self.json
    }
}

/// `GET /nodes`
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct NodesDocument {
    /// Every live node.
    pub producers: Vec<NodeProducer>,
}

/// A node, as `/lookup` shows it.
#[derive(Clone, Debug, Default, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(default)]
pub struct Producer {
    /// Address and port of its connection to the lookup service.
    pub remote_address: String,
    /// The name of its host.
    pub hostname: String,
    /// Its address for clients.
    pub broadcast_address: String,
    /// Its port for clients.
    pub tcp_port: i32,
    /// Its port for HTTP.
    pub http_port: i32,
    /// The version it runs.
    pub version: String,
    /// `--topology-zone`
    pub topology_zone: String,
    /// `--topology-region`
    pub topology_region: String,
}

impl Producer {
    /// Whether it is an nsqd that serves clients, and so stores messages. An nsqlookupd has no
    /// such ports, and neither has an nsqd that is still loading. One of them may be a Unix socket.
    pub const fn stores_messages(&self) -> bool {
        Self::has_ports_of_nsqd(self.tcp_port, self.http_port)
    }

    /// The same for a record that has these ports.
    pub const fn has_ports_of_nsqd(tcp_port: i32, http_port: i32) -> bool {
        tcp_port != 0 || http_port != 0
    }

    /// `host:port` of its HTTP.
    pub fn http_address(&self) -> String {
        self.at(self.http_port)
    }

    /// `host:port` for clients.
    pub fn tcp_address(&self) -> String {
        self.at(self.tcp_port)
    }

    /// Joins host and port as Go's `net.JoinHostPort`.
    fn at(&self, port: i32) -> String {
        match self.broadcast_address.contains([':', '%']) {
            true => format!("[{}]:{port}", self.broadcast_address),
            false => format!("{}:{port}", self.broadcast_address),
        }
    }
}

/// A node, as `/nodes` shows it.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct NodeProducer {
    /// The node.
    #[serde(flatten)]
    pub producer: Producer,
    /// For each of [`topics`](Self::topics), whether it is tombstoned on this node.
    pub tombstones: Vec<bool>,
    /// The topics the node holds.
    pub topics: Vec<String>,
}

/// `GET /members`, which NSQ does not have: the cluster as one node sees it.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct MembersDocument {
    /// The id of the node that answers.
    pub node: String,
    /// The id of the cluster; `none` while it has none.
    pub cluster: String,
    /// Members that are up or should be, the node itself included. Without those that left.
    pub members: Vec<Member>,
    /// Members that came or went recently, the newest first.
    pub moves: Vec<MemberMove>,
}

/// `GET /health/troubles`, which NSQ does not have.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct TroublesDocument {
    /// What is wrong with the node, one sentence each.
    pub troubles: Vec<String>,
}

/// A member that came or went, as one node noticed it.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct MemberMove {
    /// Unix nanoseconds.
    pub at: i64,
    /// The member's id.
    pub node: String,
    /// Its gossip address at that time.
    pub gossip_address: String,
    /// `up`, `down`, or `left` if it has left.
    pub what: String,
}

/// A member of the cluster: a node or an nsqlookupd.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct Member {
    /// Its id, which stays the same as long as its data path.
    pub node: String,
    /// Its gossip address.
    pub gossip_address: String,
    /// `alive`, `suspect` (it does not answer gossip at the moment) or `down`.
    pub state: String,
    /// Whether it accepts no new messages.
    pub draining: bool,
    /// Grows with each start of the member.
    pub epoch: u64,
    /// Grows with each change of its topics and channels. Nodes that show the same epoch and
    /// revision know the same about the member.
    pub revision: u64,
    /// Id of the key that it encrypts with, or of an earlier one that one of its streams still
    /// has; 0: none.
    pub uses_key: u8,
    /// Ids of the keys that it accepts; 0: it accepts gossip without a key. Empty if not known.
    pub accepts_keys: Vec<u8>,
    /// Without ports, the member is an nsqlookupd or still starts, and has no messages. Empty if
    /// the member has been down for long.
    #[serde(flatten)]
    pub producer: Producer,
}

/// Whether a member answers gossip.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum MemberState {
    /// It answers.
    Alive,
    /// It does not answer at the moment.
    Suspect,
    /// It has not answered for so long that lookups leave it out.
    Down,
}

impl MemberState {
    /// Its name in JSON and in metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Down => "down",
        }
    }
}

impl Member {
    /// The field `state` as a value. A name that only a later build knows counts as a suspect's.
    pub fn state(&self) -> MemberState {
        let mut certain = [MemberState::Alive, MemberState::Down].into_iter();
        certain.find(|state| state.name() == self.state).unwrap_or(MemberState::Suspect)
    }

    /// Whether its state is [`MemberState::Down`].
    pub fn is_down(&self) -> bool {
        self.state() == MemberState::Down
    }

    /// Whether the node that lists it knows its ports and keys. If not, these fields are empty.
    pub fn is_described(&self) -> bool {
        !self.accepts_keys.is_empty() || self.producer.http_port != 0
    }

    /// Whether it stores messages, or is not known well enough to rule that out.
    pub fn may_store_messages(&self) -> bool {
        !self.is_described() || self.producer.stores_messages()
    }

    /// `host:port` of its HTTP; of its gossip if it has no HTTP or has been down for long.
    pub fn name(&self) -> String {
        match self.producer.http_port {
            0 => self.gossip_address.clone(),
            _ => self.producer.http_address(),
        }
    }
}

/// One registration of `GET /debug`, a map from `category:topic:channel` to lists of these.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct DebugProducer {
    /// The node's address for clients.
    pub broadcast_address: String,
    /// The name of its host.
    pub hostname: String,
    /// Its port for HTTP.
    pub http_port: i32,
    /// Address and port of its connection to the lookup service.
    pub id: String,
    /// Unix nanoseconds of its last sign of life.
    pub last_update: i64,
    /// Its port for clients.
    pub tcp_port: i32,
    /// Whether it was ever tombstoned for this registration.
    pub tombstoned: bool,
    /// Unix nanoseconds; [`NEVER_TOMBSTONED`] if it was not.
    pub tombstoned_at: i64,
    /// `--topology-region`
    pub topology_region: String,
    /// `--topology-zone`
    pub topology_zone: String,
    /// The version it runs.
    pub version: String,
}

/// Go's zero time in unix nanoseconds, which overflows to this value.
pub const NEVER_TOMBSTONED: i64 = -6_795_364_578_871_345_152;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::go_json;

    #[test]
    fn producers_have_nsqlookupds_keys_in_order() {
        let producer = concat!(
            r#"{"remote_address":"","hostname":"","broadcast_address":"","tcp_port":0,"#,
            r#""http_port":0,"version":"","topology_zone":"","topology_region":"""#
        );
        let lookup =
            LookupDocument { channels: vec!["c".into()], producers: vec![Producer::default()] };
        let want = format!(r#"{{"channels":["c"],"producers":[{producer}}}]}}"#);
        assert_eq!(go_json(&lookup), want.as_bytes());

        let node = NodeProducer {
            tombstones: vec![false],
            topics: vec!["t".into()],
            ..NodeProducer::default()
        };
        let nodes = NodesDocument { producers: vec![node] };
        let want = format!(r#"{{"producers":[{producer},"tombstones":[false],"topics":["t"]}}]}}"#);
        assert_eq!(go_json(&nodes), want.as_bytes());
        let read: NodesDocument = serde_json::from_str(&want).expect("valid");
        assert_eq!(read, nodes);
    }
}
