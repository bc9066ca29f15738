//! Creates a channel at the home of its topic. Without that, it would miss the messages that are
//! published right after its client has got the answer.
//!
//! ```text
//! request   length u8 | channel | [drops u8 | from]
//! reply     code u8
//! ```

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes};
use grapevine_clock::wall_ns;
use grapevine_config::seek_target;
use grapevine_protocol::ChannelName;
use grapevine_replication::Route;
use tokio::time::timeout;
use tracing::error;

use super::Forwarder;
use super::attempts::{Attempt, Attempts};
use super::request::{Kind, Reply, Request, put_name, take_name};
use crate::topic::{SeekError, SeekRequest};
use crate::{Registry, Topic};

/// The longest wait for a home to be found. A later one has heard of the channel through gossip.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(2);

/// The longest wait for the answer of a home. Gossip finds a silent one down in less.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(5);

const CREATED: u8 = 0;
const EPHEMERAL: u8 = 1;
const NO_MESSAGE: u8 = 2;
const FUTURE: u8 = 3;
const FAILED: u8 = 4;

/// The place at which a new channel begins, as the parameters `from` and `drop` give it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChannelStart<'a> {
    pub(crate) from: &'a str,
    pub(crate) drops: bool,
}

/// Which node must have a new channel.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Created {
    /// Another node is the home, and has it now.
    AtHome,
    /// No other node needs it.
    NotNeeded,
}

/// Why the home may lack a channel.
#[derive(Debug)]
pub(crate) enum ChannelError {
    /// The home has not answered.
    Unreachable,
    /// The home has refused.
    Refused(SeekError),
}

/// Creates a channel at the home, if that is another node. An ephemeral channel needs a consumer
/// to end it, so for that this function only waits until the home is known.
///
/// # Errors
///
/// [`ChannelError`].
pub(crate) async fn create_channel(
    forwarder: &Arc<Forwarder>,
    topic: &Topic,
    channel: &ChannelName,
    start: Option<ChannelStart<'_>>,
) -> Result<Created, ChannelError> {
    let mut roles = topic.watch_home();
    let found = async { drop(roles.wait_for(|role| role.route() != Route::Wait).await) };
    let _ = timeout(SEARCH_TIME_MAX, found).await;
    let has_other_home = || matches!(topic.home_role().route(), Route::To(_));
    if channel.is_ephemeral() || !has_other_home() {
        return Ok(Created::NotNeeded);
    }
    let asked = timeout(ANSWER_TIME_MAX, ask(forwarder, topic, channel, start)).await;
    match asked.unwrap_or(Err(ChannelError::Unreachable)) {
        Err(ChannelError::Unreachable) if !has_other_home() => Ok(Created::NotNeeded),
        result => result,
    }
}

async fn ask(
    forwarder: &Arc<Forwarder>,
    topic: &Topic,
    channel: &ChannelName,
    start: Option<ChannelStart<'_>>,
) -> Result<Created, ChannelError> {
    let mut attempts = Attempts::begin(forwarder, topic);
    loop {
        let attempt = attempts.next().await.map_err(|_| ChannelError::Unreachable)?;
        let Attempt::There { home, next_hop } = attempt else { return Ok(Created::NotNeeded) };
        let mut request = Request::head(home, Kind::CreateChannel, topic.name());
        put_name(&mut request, channel);
        if let Some(start) = start {
            request.put_u8(start.drops.into());
            request.put_slice(start.from.as_bytes());
        }
        let Reply::Done(body) = attempts.send(next_hop, request.into()).await else {
            // Unlike a batch, a channel cannot be created twice.
            attempts.refused();
            continue;
        };
        return Err(ChannelError::Refused(match body[..] {
            [CREATED] => return Ok(Created::AtHome),
            [EPHEMERAL] => SeekError::Ephemeral,
            [NO_MESSAGE] => SeekError::NoMessage,
            [FUTURE] => SeekError::Future,
            _ => SeekError::Disk(io::Error::other("the topic's home cannot create the channel")),
        }));
    }
}

/// Creates the channel that another node asks for, if this node is the home.
pub(super) async fn at_home(registry: &Arc<Registry>, request: Request) -> Reply {
    let topic = match registry.topic(&request.topic).await {
        Ok(topic) if topic.home_role().is_home() => topic,
        Ok(_) | Err(_) => return Reply::NotHome,
    };
    let code = match create_here(topic, request.body).await {
        Ok(()) => CREATED,
        Err(SeekError::Ephemeral) => EPHEMERAL,
        Err(SeekError::NoMessage) => NO_MESSAGE,
        Err(SeekError::Future) => FUTURE,
        Err(error) => {
            error!(topic = %request.topic, %error, "cannot create a channel for another node");
            FAILED
        }
    };
    Reply::Done(vec![code].into())
}

async fn create_here(topic: Arc<Topic>, mut body: Bytes) -> Result<(), SeekError> {
    let invalid = || io::Error::from(io::ErrorKind::InvalidData);
    let channel = take_name(&mut body).and_then(|name| ChannelName::new(name).ok());
    let channel = channel.ok_or_else(invalid)?;
    let Ok(drops) = body.try_get_u8() else {
        topic.channels().create_for_client(&channel).await;
        return Ok(());
    };
    let target = seek_target(&String::from_utf8_lossy(&body), wall_ns()).ok_or_else(invalid)?;
    let to = SeekRequest { target, drops: drops != 0 };
    topic.replay().create_channel_at(channel, to).await
}
