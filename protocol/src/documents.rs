//! The JSON documents of nsqd and nsqlookupd, with the same keys in the same order (http-api,
//! sections 2, 3, 5).
//!
//! [`go_json`](crate::go_json()) writes them. The tools and the cluster view read them. A missing
//! field then has its default value, as in Go.

mod lookup;
mod messages;
mod metadata;
mod replicas;
mod stats;
mod stats_text;

pub use lookup::{
    ChannelsDocument, DebugProducer, LookupAnswer, LookupDocument, Member, MemberMove, MemberState,
    MembersDocument, NEVER_TOMBSTONED, NodeProducer, NodesDocument, Producer, TopicsDocument,
    TroublesDocument, VersionDocument,
};
pub use messages::{
    DROPPED_HEADER, DetailedLetter, LetterKey, LetterView, LettersDocument, LettersPage,
    MessageView, MessagesDocument, PolicyDocument, REPEATS_HEADER, SearchDocument, SeekDocument,
};
pub use metadata::{ChannelMetadata, MetadataDocument, TopicMetadata};
pub use replicas::{ChapterDocument, HolderDocument, ReplicasDocument};
pub use stats::{
    ChannelStats, ClientStats, E2eLatency, InfoDocument, MemoryStats, Percentile, PubCount,
    ReplicationStats, StatsDocument, StatsTotals, TopicStats,
};
pub use stats_text::{StatsTextHead, stats_text};

use serde::Serialize;

/// The answer to a refused HTTP request.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
pub struct ErrorDocument<'a> {
    /// The code, such as `MISSING_ARG_TOPIC`.
    pub message: &'a str,
}
