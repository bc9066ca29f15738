//! Opens a client's legs, as the directory or its session lists nodes.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use grapevine_broker::Signal as _;
use grapevine_client::ClientError as LegError;
use grapevine_gateway::{MemberId, Timeouts};
use grapevine_gossip::NodeId;
use grapevine_protocol::{ClientError, Code, request};
use grapevine_replication::HomeRole;
use tokio::sync::watch;
use tracing::{debug, info};

use super::{Leg, Legs, Reach};
use crate::gateway::directory::{Listed, OWN};
use crate::gateway::down_members::Addresses;
use crate::gateway::words::{LookupLeg, NODE_SCOPE};
use crate::gateway::{Connected, relay};
use crate::listener::stopped;

/// The sources of the addresses of nodes: the directory, and the own node for a new topic.
const LISTED: usize = 0;
const FOUNDING: usize = 1;

pub(super) enum Event {
    Listed(Listed),
    Opened(String, Box<Result<Connected, LegError>>),
    /// The nodes that are down or out of reach have changed.
    Lost(watch::Receiver<Addresses>),
    /// The gateway is cut off from the other nodes, or no longer is.
    CutOff(watch::Receiver<bool>),
    Stopping,
    /// The time for running jobs is up, so the gateway closes its clients.
    Dismissed,
}

/// How the nodes have answered SUB so far.
#[derive(Default)]
pub(super) enum SubAnswers {
    #[default]
    None,
    /// All have refused. This is the first refusal.
    AllRefused(ClientError),
    /// At least one has accepted, or could not be reached.
    NotAllRefused,
    /// One has refused a value of the client's IDENTIFY. It may be the one with the messages, such
    /// as the topic's home, and no retry helps.
    BeyondLimit(ClientError),
}

impl SubAnswers {
    fn note_no_refusal(&mut self) {
        if !matches!(self, Self::BeyondLimit(_)) {
            *self = Self::NotAllRefused;
        }
    }

    fn note_refusal(&mut self, refusal: ClientError) {
        if refusal.code == Code::BadBody {
            *self = Self::BeyondLimit(refusal);
        } else if matches!(self, Self::None) {
            *self = Self::AllRefused(refusal);
        }
    }
}

impl Legs {
    /// Takes the updates about nodes, and begins to open the legs that are due.
    pub(super) fn poll_nodes(&mut self, cx: &mut Context<'_>) {
        loop {
            let now = self.gateway.clock.moment();
            for node in self.nodes.take_due(now) {
                let gateway = Arc::clone(&self.gateway);
                let dialer = self.dialer.clone();
                let topic = self.topic.clone();
                let channel = self.channel.clone();
                let client = Arc::clone(&self.client);
                let reach = self.reach;
                let words = self.words_of_sub(&node);
                self.opening += 1;
                self.events.spawn(async move {
                    let subscribed = async {
                        let inside = dialer.inside_cluster();
                        let mut to = match reach {
                            _ if node == OWN => gateway.connect_own(inside, &client).await?,
                            Reach::Cluster => gateway.connect(&dialer, &node).await?,
                            _ => gateway.connect_member(inside, &node, reach).await?,
                        };
                        let at = to.wire.commands().len();
                        request::sub(to.wire.commands(), &topic, &channel);
                        if to.terms.rings {
                            request::add_words(to.wire.commands(), at, &words);
                        }
                        to.wire.answer().await.map(|_| to)
                    };
                    let opened = Box::new(subscribed.await);
                    Event::Opened(node, opened)
                });
            }
            let Poll::Ready(Some(Ok(event))) = pin!(self.events.join_next()).poll(cx) else {
                return;
            };
            self.take_event(event);
        }
    }

    fn words_of_sub(&self, node: &String) -> Vec<u8> {
        if self.reach == Reach::Lookup {
            let is_first = !self.had_leg.contains(node);
            LookupLeg { protection: self.client.protection(), is_first }.word().into_bytes()
        } else if self.gateway.directory.named().contains(node) {
            // A node that the flags name may be the only way to the topic's home.
            Vec::new()
        } else {
            NODE_SCOPE.to_vec()
        }
    }

    pub(super) fn take_event(&mut self, event: Event) {
        match event {
            // A new leg would only be closed again.
            Event::Listed(_) if self.is_stopping => {}
            Event::Listed(mut listed) => {
                let nodes = listed.borrow_and_update().clone();
                if let Some(nodes) = nodes {
                    self.list(nodes);
                }
                self.await_change(async move {
                    listed.changed().await.ok().map(|()| Event::Listed(listed))
                });
            }
            Event::Opened(node, opened) => {
                self.opening -= 1;
                match *opened {
                    Ok(to) => self.add(to),
                    Err(error) => self.failed(&node, &error),
                }
            }
            Event::Lost(mut lost) => {
                // Such a node takes its messages back. Those that are stuck in the link would
                // arrive when it returns, and run a second time.
                let addresses = lost.borrow_and_update();
                let ended = self.legs.iter().filter(|(_, leg)| addresses.contains(leg.node()));
                let ended = Vec::from_iter(ended.map(|(&id, _)| id));
                drop(addresses);
                for id in ended {
                    let node = self.legs[&id].node();
                    info!(node, "closing a gateway connection to a node that is out of reach");
                    self.lose(id, "its node is down or out of reach", self.gateway.clock.moment());
                }
                self.await_lost_nodes(lost);
            }
            Event::CutOff(mut cut_off) => {
                self.departure.set_cut_off(*cut_off.borrow_and_update());
                self.await_change(async move {
                    cut_off.changed().await.ok().map(|()| Event::CutOff(cut_off))
                });
            }
            Event::Stopping => {
                // The client of a node's own port is free to connect to the other nodes.
                let end =
                    self.gateway.end_of_new_jobs.get().filter(|_| self.reach == Reach::Cluster);
                self.departure.begin_stop(&self.in_flight_table, end.copied().unwrap_or_default());
                let dismissal = stopped(self.gateway.dismissal.subscribe());
                self.events.spawn(async move {
                    dismissal.await;
                    Event::Dismissed
                });
            }
            Event::Dismissed => self.client.wake.close(),
        }
    }

    pub(super) fn await_lost_nodes(&mut self, mut lost: watch::Receiver<Addresses>) {
        self.await_change(async move { lost.changed().await.ok().map(|()| Event::Lost(lost)) });
    }

    pub(super) fn await_stop(&mut self) {
        let stop = stopped(self.gateway.stop.subscribe());
        self.events.spawn(async move {
            stop.await;
            Event::Stopping
        });
    }

    /// Makes `change` an event, unless its source is gone.
    fn await_change(&mut self, change: impl Future<Output = Option<Event>> + Send + 'static) {
        self.events.spawn(async move {
            match change.await {
                Some(event) => event,
                None => std::future::pending().await,
            }
        });
    }

    /// Takes the other nodes that a client of the own port wants.
    pub(crate) fn list_members(&mut self, wanted: &[MemberId]) {
        if self.is_closing {
            return;
        }
        let mut nodes = Vec::from_iter(wanted.iter().map(|node| NodeId(*node).to_string()));
        if self.reach == Reach::Lookup {
            nodes.push(OWN.to_owned());
            self.had_leg.retain(|node| nodes.contains(node));
            // A busy leg would never end, although the library has found its node.
            for (&id, leg) in &self.legs {
                self.in_flight_table.set_wanted(id, nodes.iter().any(|node| node == leg.node()));
            }
        }
        self.list(nodes);
    }

    fn list(&mut self, nodes: Vec<String>) {
        let is_first = !std::mem::replace(&mut self.is_listed, true);
        let needs_own = self.needs_own();
        if !needs_own {
            self.nodes.found(FOUNDING, &[]);
        } else if is_first && nodes.is_empty() && self.gateway.own.is_some() {
            self.nodes.found(FOUNDING, &[OWN.to_owned()]);
        }
        self.nodes.found(LISTED, &nodes);
        for leg in self.legs.values_mut() {
            let is_own = leg.node() == OWN;
            leg.set_listed(is_own && needs_own || nodes.iter().any(|node| node == leg.node()));
        }
    }

    /// Whether a leg to the own node is of use even if that is not listed. It is not while another
    /// node is the home, and it would keep a credit.
    fn needs_own(&self) -> bool {
        let role = self.gateway.directory.home_role(&self.topic);
        self.reach == Reach::Cluster && !matches!(role, HomeRole::Follows(_))
    }

    fn add(&mut self, to: Connected) {
        self.sub_answers.note_no_refusal();
        let is_listed = match self.reach {
            Reach::Cluster => &*to.node != OWN || self.needs_own(),
            Reach::Home | Reach::Lookup => self.nodes.is_wanted(&to.node),
        };
        self.last_id += 1;
        let timeouts = Timeouts::new(
            to.wire.msg_timeout().unwrap_or(self.client.settings().msg_timeout),
            to.wire.max_msg_timeout().unwrap_or(self.gateway.options.max_msg_timeout),
        );
        let timeouts = timeouts.with_free_returns(to.wire.takes_unseen_requeues());
        self.in_flight_table.opened(self.last_id, to.terms, timeouts);
        if self.reach == Reach::Lookup {
            self.in_flight_table.set_wanted(self.last_id, is_listed);
            self.had_leg.insert(to.node.to_string());
        }
        let mut leg = Leg::new(to, is_listed, self.gateway.clock.moment());
        self.repeat_lease_reports(&mut leg);
        if self.is_closing {
            leg.close();
        }
        self.legs.insert(self.last_id, leg);
    }

    fn failed(&mut self, node: &str, error: &LegError) {
        self.nodes.ended(node, self.gateway.clock.moment(), rand::random());
        // A node refuses a lookup consumer while it lacks the channel, and at its limits.
        if !relay::is_refusal(error) || self.reach == Reach::Lookup {
            debug!(%error, "cannot open a gateway connection to a node");
            self.sub_answers.note_no_refusal();
            return;
        }
        self.gateway.metrics.refused(node, &error.cause());
        let passed = ClientError::parse(&error.cause());
        self.sub_answers.note_refusal(passed.unwrap_or_else(|| ClientError::sub_failed(error)));
    }
}
