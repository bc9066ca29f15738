//! Names of topics and channels of brokers. Churn uses other names.

use grapevine_protocol::{ChannelName, TopicName};

/// Name of topic number `topic`.
pub(crate) fn topic(topic: u32) -> TopicName {
    TopicName::new(format!("m{topic:03}")).expect("letters and digits are a name")
}

/// The number of the topic with this name.
pub(crate) fn topic_number(name: &str) -> Option<u32> {
    name.strip_prefix('m')?.parse().ok()
}

/// Name of channel number `channel`.
pub(crate) fn channel(channel: u32) -> ChannelName {
    ChannelName::new(format!("c{channel}")).expect("letters and digits are a name")
}

/// The number of the channel with this name.
pub(crate) fn channel_number(name: &str) -> Option<u32> {
    name.strip_prefix('c')?.parse().ok()
}
