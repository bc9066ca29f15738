//! Registers this node with stock nsqlookupds, for consumers and tools that still use them.
//!
//! Each nsqlookupd has a task of its own, so that one that hangs does not delay the others. Source:
//! nsqd/lookup.go, nsqd/lookup_peer.go (nsq 3103474b).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use grapevine_config::Options;
pub(crate) use grapevine_net::sockets::host_port;
use grapevine_net::task::Tasks;
use grapevine_net::{HttpClient, Limits};
use grapevine_protocol::{ChannelName, LookupIdentity, PeerInfo, TopicName, VERSION, read_go_json};
use parking_lot::Mutex;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rustls::ClientConfig;
use serde::Deserialize;
use tokio::sync::{Semaphore, watch};
use tracing::{info, warn};

use self::peer::Peer;
pub(crate) use self::registrations::Registrations;
use self::states::{LookupdState, LookupdStates};

mod peer;
mod registrations;
mod states;

/// Maximum size of an nsqlookupd's list of channels: more than 60,000 of the longest names.
const CHANNELS_BYTES_MAX: usize = 4 << 20;

/// Maximum number of new topics whose channels are requested at once; more wait.
const REQUESTS_MAX: usize = 64;

/// The registrations for the nsqlookupds, and the state of each nsqlookupd.
///
/// `run` sends the registrations. Methods that change them only take a short lock.
pub struct Lookupds {
    registrations: Mutex<Registrations>,
    /// Wakes the tasks that send changes.
    changed: watch::Sender<()>,
    states: LookupdStates,
    http: HttpClient,
    requests: Semaphore,
    request_timeout: Duration,
}

impl Lookupds {
    /// Does not connect before [`run`](Self::run).
    pub(crate) fn new(options: &Options, tls: &Arc<ClientConfig>) -> Arc<Self> {
        let limits = Limits {
            connect_timeout: options.http_client_connect_timeout,
            request_timeout: options.http_client_request_timeout,
            body_bytes_max: CHANNELS_BYTES_MAX,
        };
        Arc::new(Self {
            registrations: Mutex::default(),
            changed: watch::Sender::default(),
            states: LookupdStates::new(&options.live.nsqlookupd_tcp_addresses()),
            http: HttpClient::new(limits, Some(Arc::clone(tls))),
            requests: Semaphore::new(REQUESTS_MAX),
            request_timeout: options.http_client_request_timeout,
        })
    }

    /// Registers with the nsqlookupds of `options`, which may change, until `stop`. Then the
    /// connections close, which tells the nsqlookupds that this node has stopped.
    pub(crate) async fn run(
        self: Arc<Self>,
        options: Arc<Options>,
        hostname: String,
        mut stop: watch::Receiver<bool>,
    ) {
        let me = Arc::new(peer_info(&options, hostname));
        let answer_bytes_max = usize::try_from(options.max_body_size).unwrap_or(usize::MAX);
        let mut peers: BTreeMap<String, Tasks<()>> = BTreeMap::new();
        loop {
            let addresses = options.live.nsqlookupd_tcp_addresses();
            let wanted: BTreeSet<String> = addresses.iter().cloned().collect();
            let ended = peers.extract_if(.., |address, _| !wanted.contains(address));
            for (address, mut peer) in Vec::from_iter(ended) {
                info!(address, "no longer registering with nsqlookupd");
                self.states.forget(&address);
                peer.shutdown().await;
            }
            for address in wanted {
                self.states.want(&address);
                let me = Arc::clone(&me);
                let lookupds = Arc::clone(&self);
                peers.entry(address.clone()).or_insert_with(|| {
                    let mut task = Tasks::default();
                    task.spawn(Peer { address, me, answer_bytes_max, lookupds }.run());
                    task
                });
            }
            tokio::select! {
                _ = stop.wait_for(|stop| *stop) => return,
                () = options.live.nsqlookupds_changed(&addresses) => {}
            }
        }
    }

    /// Changes the registrations, and wakes the tasks that send them.
    pub(crate) fn change(&self, how: impl FnOnce(&mut Registrations)) {
        how(&mut self.registrations.lock());
        self.changed.send_replace(());
    }

    /// Records an nsqlookupd's answer to IDENTIFY.
    fn found(&self, address: &str, identity: &LookupIdentity) {
        let is_named = !identity.broadcast_address.is_empty();
        if !is_named {
            warn!(
                address,
                "nsqlookupd does not report its HTTP address; it is not asked for channels"
            );
        }
        let http_address = host_port(&identity.broadcast_address, identity.http_port);
        self.states.set(address, LookupdState::Found(is_named.then_some(http_address)));
    }

    /// Waits until an nsqlookupd was reached, if any is configured. Gives up at `grace` after the
    /// node began to register.
    pub(crate) async fn first_answer(&self, grace: Duration) {
        if !self.states.first_answer(grace).await {
            warn!("no nsqlookupd answers; a new topic starts with the channels known here");
        }
    }

    /// The channels that nsqlookupds know for a topic, without ephemeral ones. A new topic must
    /// have these channels before its first message.
    ///
    /// All nsqlookupds are asked at once. One that does not answer within
    /// `-http-client-request-timeout` is logged and skipped.
    ///
    /// Source: `NSQD.GetTopic`, nsqd/nsqd.go (nsq 3103474b).
    pub(crate) async fn channels(&self, topic: &TopicName) -> BTreeSet<ChannelName> {
        let addresses = self.states.http_addresses();
        if addresses.is_empty() {
            return BTreeSet::new();
        }
        let turn = tokio::time::timeout(self.request_timeout, self.requests.acquire()).await;
        if turn.is_err() {
            warn!(%topic, "too many new topics at once; nsqlookupds are not asked for channels");
            return BTreeSet::new();
        }
        let mut asking = Tasks::default();
        for address in addresses {
            let name = utf8_percent_encode(topic.as_str(), NON_ALPHANUMERIC);
            let url = format!("http://{address}/channels?topic={name}");
            let answer = ask(self.http.clone(), url);
            asking.spawn(async { (address, answer.await) });
        }
        let mut channels = BTreeSet::new();
        for (address, known) in asking.join_all().await {
            match known {
                Ok(known) => channels.extend(known),
                Err(reason) => {
                    warn!(
                        %topic,
                        address,
                        reason,
                        "nsqlookupd did not return the topic's channels"
                    );
                }
            }
        }
        channels
    }

    /// Has the nsqlookupds forget a channel, or all channels of a topic. Otherwise the next nsqd
    /// that gets the topic would create them again.
    ///
    /// The topic itself stays, because its deletion would hide the nsqds that only they know.
    pub(crate) async fn delete_channels(&self, topic: &TopicName, channel: Option<ChannelName>) {
        let channels = match channel {
            Some(channel) => BTreeSet::from([channel]),
            None => self.channels(topic).await,
        };
        let mut requests = Tasks::default();
        for address in self.states.http_addresses() {
            let (http, topic, channels) = (self.http.clone(), topic.clone(), channels.clone());
            requests.spawn(async move {
                for channel in channels {
                    if let Err(reason) = delete(&http, &address, &topic, &channel).await {
                        warn!(%topic, %channel, address, reason, "nsqlookupd keeps a deleted name");
                        return;
                    }
                }
            });
        }
        requests.join_all().await;
    }
}

async fn delete(
    http: &HttpClient,
    address: &str,
    topic: &str,
    channel: &str,
) -> Result<(), String> {
    let [topic, channel] = [topic, channel].map(|it| utf8_percent_encode(it, NON_ALPHANUMERIC));
    let url = format!("http://{address}/channel/delete?topic={topic}&channel={channel}");
    let answer =
        http.post(&url, &[], Default::default()).await.map_err(|error| error.to_string())?;
    match answer.status {
        200 | 404 => Ok(()),
        status => Err(format!("status {status}")),
    }
}

/// The data that this node sends with IDENTIFY, as nsqd does.
fn peer_info(options: &Options, hostname: String) -> PeerInfo {
    PeerInfo {
        broadcast_address: options.broadcast_address.clone(),
        hostname,
        http_port: options.advertised_http_port().into(),
        tcp_port: options.advertised_tcp_port().into(),
        topology_region: options.topology_region.clone(),
        topology_zone: options.topology_zone.clone(),
        version: VERSION.to_owned(),
    }
}

/// The answer of `/channels`.
#[derive(Deserialize)]
struct Channels {
    channels: Option<Vec<String>>,
}

async fn ask(http: HttpClient, url: String) -> Result<Vec<ChannelName>, String> {
    let answer = http.get(&url, &[]).await.map_err(|error| error.to_string())?;
    if answer.status != 200 {
        return Err(format!("status {}", answer.status));
    }
    let Channels { channels } =
        read_go_json(&answer.body).map_err(|error| format!("not a list of channels: {error}"))?;
    let names = channels.into_iter().flatten().filter_map(|name| ChannelName::new(name).ok());
    Ok(names.filter(|name| !name.is_ephemeral()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_of_ipv6_is_put_in_brackets() {
        assert_eq!(host_port("one.example", 4161), "one.example:4161");
        assert_eq!(host_port("::1", 4161), "[::1]:4161");
    }
}
