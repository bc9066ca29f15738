//! What a leg or a relay asks of a node in its client's name, and what it entrusts to that node.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use grapevine_broker::Topology;
use grapevine_client::{ClientError, Dialer, OnBehalf};
use grapevine_config::TlsRequired;
use grapevine_net::connect_with_hints;
use tokio::io::{AsyncRead, AsyncWrite};

use super::{ANSWER_TIME_MAX, Connected, Gateway, LEG_HEARTBEAT};
use crate::client::Client;

/// The words with which nsqd and Grapevine refuse an `output_buffer_timeout`.
const BUFFERING_REFUSED: &str = "output buffer timeout";

/// What a connection to a node is for.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Purpose {
    Consume,
    /// For a client of a node's own port. It must not come before the other node's own clients.
    ConsumeBeside,
    Publish,
}

/// Makes connections in the name of one client.
#[derive(Clone)]
pub(crate) struct ClientDialer {
    dialer: Dialer,
    has_secret: bool,
}

impl ClientDialer {
    /// For the own node and for tunnels, which need neither TLS nor a secret.
    pub(super) const fn inside_cluster(&self) -> &Dialer {
        &self.dialer
    }
}

impl Gateway {
    /// Passes on what the client has chosen. This gateway's defaults are left to the node, whose
    /// limits may be lower.
    pub(crate) fn dialer(&self, client: &Client, secret: &[u8], purpose: Purpose) -> ClientDialer {
        let settings = client.settings();
        let own = &self.options;
        // Zero stands for the node's default.
        let mut options = grapevine_client::Options {
            read_timeout: LEG_HEARTBEAT * 2,
            write_timeout: LEG_HEARTBEAT,
            // A relay is read only while a publish waits.
            heartbeat_interval: None,
            client_id: settings.client_id.clone(),
            hostname: settings.hostname.clone(),
            user_agent: settings.user_agent.clone(),
            msg_timeout: Duration::ZERO,
            output_buffer_size: 0,
            output_buffer_timeout: Some(Duration::ZERO),
            ..grapevine_client::Options::default()
        };
        if purpose != Purpose::Publish {
            options.heartbeat_interval = Some(Duration::ZERO);
            options.sample_rate = u8::try_from(settings.sample_rate).unwrap_or(0);
            options.msg_timeout = client.own_msg_timeout().unwrap_or_default();
            // A stock nsqd holds messages back for this time, and would seem to be idle.
            options.output_buffer_timeout = Some(own.min_output_buffer_timeout);
        }
        let has_secret = !secret.is_empty();
        let offers_tls =
            has_secret || !own.tls_root_ca_file.is_empty() || own.tls_required != TlsRequired::No;
        // The client may itself be a leg of a standalone gateway.
        let origin =
            if settings.origin.is_empty() { &client.remote_address } else { &settings.origin };
        let mut topology = Topology::new(&settings.topology_zone, &settings.topology_region);
        if purpose == Purpose::Consume {
            topology = topology.behind(Topology::new(&own.topology_zone, &own.topology_region));
        }
        let of = OnBehalf {
            origin: origin.clone(),
            secret: secret.to_vec(),
            topology_zone: topology.zone().to_owned(),
            topology_region: topology.region().to_owned(),
            precise_errors: settings.precise_errors,
        };
        let mut dialer = Dialer::on_behalf(options, offers_tls.then(|| Arc::clone(&self.tls)), of);
        if purpose != Purpose::Publish {
            dialer = dialer.with_ready_notifications();
        }
        ClientDialer { dialer, has_secret }
    }

    /// Connects to the TCP port of another node.
    pub(super) async fn connect(
        &self,
        client: &ClientDialer,
        node: &str,
    ) -> Result<Connected, ClientError> {
        let mut dialer = client.dialer.clone();
        if let Some(registry) = self.registry() {
            let own = registry.cluster().handle().process();
            dialer = dialer.with_gateway_process(own.node.0, own.epoch);
        }
        if self.options.tls_required != TlsRequired::No {
            dialer = dialer.requiring_tls();
        }
        if client.has_secret && !self.members.may_get_secret(node, None).await {
            dialer = dialer.withholding_secret();
        }
        let limit = match self.options.http_client_connect_timeout {
            Duration::ZERO => ANSWER_TIME_MAX,
            limit => limit,
        };
        let opening = || connect_with_hints(node, limit, self.hints.as_deref());
        let connected = self.connect_within_limits(dialer, node, opening).await;
        self.note_reachability(node, &connected);
        connected
    }

    /// Connects over the stream that `opening` brings, and again if the node refuses this gateway's
    /// `output_buffer_timeout`. It tells its limits for that in no other way.
    pub(super) async fn connect_within_limits<S, F>(
        &self,
        dialer: Dialer,
        node: &str,
        opening: impl Fn() -> F,
    ) -> Result<Connected, ClientError>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + Sync + 'static,
        F: Future<Output = io::Result<S>>,
    {
        match self.connect_over(&dialer, node, opening()).await {
            Err(ClientError::Refused { text, .. }) if text.contains(BUFFERING_REFUSED) => {
                self.connect_over(&dialer.with_default_buffering(), node, opening()).await
            }
            connected => connected,
        }
    }
}
