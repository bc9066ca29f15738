//! A client's connections to the nodes of its topic.
//!
//! The client's own task polls them, and only while its output is not full. So a client that does
//! not read holds the nodes back through TCP.

mod answers;
mod frames;
mod leg;
mod open;

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::BytesMut;
use grapevine_broker::{Signal as _, WorkerState};
use grapevine_client::Nodes;
use grapevine_gateway::{Departure, InFlightTable, NodeId, UNLISTED_IDLE_MAX, Verdict};
use grapevine_leases::JobLease;
use grapevine_net::task::{self, Tasks};
use grapevine_protocol::{ChannelName, ClientError, Moment, TopicName};
use tokio::time::{Sleep, sleep, timeout};
use tracing::{debug, info};

use self::leg::Leg;
use self::open::{Event, SubAnswers};
use super::directory::OWN;
use super::metrics::GaugeShare;
use super::{ClientDialer, Gateway, Purpose};
use crate::client::{Client, LegCounts};

/// How long a command waits for the nodes.
const LEG_TIMEOUT: Duration = Duration::from_secs(1);

/// The longest pause before a node is tried again.
const RETRY_MAX: Duration = Duration::from_secs(2);

/// The same for a lookup consumer. A node at its limit of legs may be tried by thousands.
const LOOKUP_RETRY_MAX: Duration = Duration::from_secs(10);

/// Which nodes a client gets legs to.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Reach {
    /// All that deliver its topic. It is a client of a gateway's port.
    Cluster,
    /// The topic's home. It is subscribed at the own node too.
    Home,
    /// Those that a lookup consumer does not serve, and the own node. It is subscribed there too.
    Lookup,
}

/// A client's shares of the gateway's metrics.
struct Counted {
    _consumer: GaugeShare,
    legs: GaugeShare,
    waiting: GaugeShare,
}

/// The subscription of a client at other nodes.
pub(crate) struct Legs {
    reach: Reach,
    gateway: Arc<Gateway>,
    dialer: ClientDialer,
    topic: TopicName,
    channel: ChannelName,
    nodes: Nodes,
    legs: BTreeMap<NodeId, Leg>,
    /// The listed nodes to which a lookup consumer has had a leg.
    had_leg: BTreeSet<String>,
    /// When the session must look at the legs, although nothing has happened.
    session_due: Moment,
    last_id: NodeId,
    /// The leg that is read first, so that a busy one does not shut out the others.
    first: NodeId,
    in_flight_table: InFlightTable,
    departure: Departure,
    events: Tasks<Event>,
    /// Whether the directory has answered.
    is_listed: bool,
    /// Number of legs that are being opened.
    opening: usize,
    sub_answers: SubAnswers,
    /// Number of unknown ids that a node has got and has not refused yet.
    unrefused: usize,
    /// Whether the client has ever sent TOUCH.
    has_touched: bool,
    /// The latest states that a standalone gateway has reported, by the id of the message.
    reported_leases: BTreeMap<u64, JobLease>,
    /// Whether the end of the connection is no crash, because the worker has sent CLS or the
    /// gateway sends it away.
    is_dismissed: bool,
    is_closing: bool,
    /// Whether they close because the gateway stops.
    is_stopping: bool,
    client: Arc<Client>,
    /// When it has subscribed, in Unix nanoseconds.
    seniority: u64,
    timer: Pin<Box<Sleep>>,
    armed: Moment,
    counted: Counted,
    counts: LegCounts,
}

impl Legs {
    /// Runs SUB at a gateway's port.
    ///
    /// # Errors
    ///
    /// Those of [`subscribed`](Self::subscribed).
    pub(crate) async fn open(
        gateway: &Arc<Gateway>,
        client: &Arc<Client>,
        secret: &[u8],
        topic: TopicName,
        channel: ChannelName,
    ) -> Result<Self, ClientError> {
        let mut legs = Self::new(Reach::Cluster, gateway, client, secret, topic, channel);
        legs.take_event(Event::Listed(gateway.directory.watch(&legs.topic)));
        legs.await_lost_nodes(gateway.down_addresses.subscribe());
        legs.take_event(Event::CutOff(gateway.cut_off.subscribe()));
        legs.await_stop();
        legs.subscribed().await?;
        if legs.legs.is_empty() {
            gateway.record_channel(&legs.topic, &legs.channel);
        }
        legs.take_turn();
        Ok(legs)
    }

    /// Begins at the next node. Otherwise workers that do one job and exit would all get it from
    /// the node that answers first, and the older jobs at other nodes would wait.
    fn take_turn(&mut self) {
        let mut order = Vec::from_iter(self.legs.keys().copied());
        order.sort_by_key(|id| self.legs[id].node());
        self.gateway.turns.rotate(&self.topic, &self.channel, &mut order);
        self.in_flight_table.begin_with(order);
    }

    /// Legs for a client that is subscribed at the own node. Its session
    /// [lists](Self::list_members) their nodes.
    pub(crate) fn beside(
        reach: Reach,
        gateway: &Arc<Gateway>,
        client: &Arc<Client>,
        secret: &[u8],
        topic: TopicName,
        channel: ChannelName,
    ) -> Self {
        let mut legs = Self::new(reach, gateway, client, secret, topic, channel);
        legs.await_stop();
        if reach == Reach::Home {
            legs.in_flight_table.pass_late_messages();
        }
        legs
    }

    fn new(
        reach: Reach,
        gateway: &Arc<Gateway>,
        client: &Arc<Client>,
        secret: &[u8],
        topic: TopicName,
        channel: ChannelName,
    ) -> Self {
        let metrics = &gateway.metrics;
        let purpose = match reach {
            Reach::Cluster => Purpose::Consume,
            Reach::Home | Reach::Lookup => Purpose::ConsumeBeside,
        };
        let retry_max = if reach == Reach::Lookup { LOOKUP_RETRY_MAX } else { RETRY_MAX };
        Self {
            reach,
            gateway: Arc::clone(gateway),
            dialer: gateway.dialer(client, secret, purpose),
            nodes: Nodes::new(&[], retry_max),
            legs: BTreeMap::new(),
            had_leg: BTreeSet::new(),
            session_due: Moment::MAX,
            last_id: 0,
            first: 0,
            in_flight_table: InFlightTable::default(),
            departure: Departure::default(),
            events: Tasks::default(),
            is_listed: false,
            opening: 0,
            sub_answers: SubAnswers::None,
            unrefused: 0,
            has_touched: false,
            reported_leases: BTreeMap::new(),
            is_dismissed: false,
            is_closing: false,
            is_stopping: false,
            client: Arc::clone(client),
            seniority: grapevine_clock::wall_ns().cast_unsigned(),
            timer: Box::pin(sleep(Duration::ZERO)),
            armed: Moment::MAX,
            counted: Counted {
                _consumer: metrics.consumers.share(1),
                legs: metrics.legs.share(0),
                waiting: metrics.waiting.share(0),
            },
            counts: client.leg_counts(),
            topic,
            channel,
        }
    }

    pub(crate) const fn reach(&self) -> Reach {
        self.reach
    }

    /// Whether a leg brings the messages of the own node, in the place of a subscription there.
    pub(crate) fn has_own_leg(&self) -> bool {
        self.reach == Reach::Lookup
            && !self.is_closing
            && self.legs.values().any(|leg| leg.node() == OWN)
    }

    /// Returns when all nodes have answered SUB, or after a second. Slow ones join later.
    ///
    /// # Errors
    ///
    /// Every node refuses, or one refuses a value that the client has chosen.
    pub(crate) async fn subscribed(&mut self) -> Result<(), ClientError> {
        let opened = poll_fn(|cx| {
            self.poll_nodes(cx);
            if self.is_listed && self.opening == 0 { Poll::Ready(()) } else { Poll::Pending }
        });
        let is_complete = timeout(LEG_TIMEOUT, opened).await.is_ok();
        match std::mem::take(&mut self.sub_answers) {
            SubAnswers::BeyondLimit(refusal) => Err(refusal),
            SubAnswers::AllRefused(refusal) if is_complete => Err(refusal),
            SubAnswers::None if self.opening == 0 => {
                let registered = self.gateway.directory.register(&self.topic, &self.channel);
                let _ = timeout(LEG_TIMEOUT, registered).await;
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Lets the client's task be woken at `due`, unless the legs are closing.
    pub(crate) const fn wake_at(&mut self, due: Moment) {
        self.session_due = due;
    }

    /// Takes the client's RDY.
    pub(crate) fn set_ready(&mut self, count: u64) {
        if !self.is_closing {
            self.in_flight_table.set_ready(usize::try_from(count).unwrap_or(usize::MAX));
        }
    }

    /// The number of jobs from the legs that take credits of the client.
    pub(crate) fn running(&self) -> u64 {
        let table = &self.in_flight_table;
        // The jobs of a lost home come again from the next one, and must not wait for themselves.
        let keeps_lost = self.reach == Reach::Lookup && !self.is_stopping;
        if keeps_lost || table.has_any_of(None) { table.delivered() as u64 } else { 0 }
    }

    /// Does all that can be done at once; later events wake the client. Returns whether there is
    /// more to read than fitted into `output`.
    pub(crate) fn turn(&mut self, output: &mut BytesMut) -> bool {
        let waker = Waker::from(Arc::clone(&self.client.wake));
        let has_more = self.poll(&mut Context::from_waker(&waker), output);
        // The client of a node's own port may still hold messages of that node.
        if self.reach == Reach::Cluster && self.is_stopping && self.is_over() {
            self.client.wake.close();
        }
        has_more
    }

    /// Whether the legs are closing, and the client has answered their messages. A stop also waits
    /// for those that are under way, so that it causes no redeliveries.
    pub(crate) fn is_over(&self) -> bool {
        let has_all = self.are_closed() || !self.is_stopping;
        self.is_closing && has_all && self.running() == 0
    }

    /// Returns when `output` has the errors about earlier commands, so that the response to the
    /// next one follows them.
    pub(crate) async fn catch_up(&mut self, output: &mut BytesMut) {
        let refused = poll_fn(|cx| {
            let is_full = self.poll(cx, output);
            if is_full || self.unrefused == 0 { Poll::Ready(()) } else { Poll::Pending }
        });
        let _ = timeout(LEG_TIMEOUT, refused).await;
        self.unrefused = 0;
    }

    /// Runs CLS: returns when the messages that were under way are in `output`.
    pub(crate) async fn close(&mut self, output: &mut BytesMut) {
        self.begin_closing();
        let closed = poll_fn(|cx| {
            let is_full = self.poll(cx, output);
            if is_full || self.are_closed() { Poll::Ready(()) } else { Poll::Pending }
        });
        let _ = timeout(LEG_TIMEOUT, closed).await;
        self.in_flight_table.end();
    }

    /// Ends the legs, after their last commands.
    pub(crate) fn end(mut self) {
        self.begin_closing();
        self.in_flight_table.end();
        self.settle(&mut BytesMut::new());
        self.report_counts(0);
        let mut farewells = Tasks::default();
        for leg in self.legs.into_values() {
            farewells.spawn(leg.end());
        }
        let counted = self.counted;
        task::spawn(async move {
            farewells.join_all().await;
            drop(counted);
        });
    }

    /// Asks the nodes for no more messages.
    pub(crate) fn begin_closing(&mut self) {
        if !std::mem::replace(&mut self.is_closing, true) {
            self.in_flight_table.close();
            for leg in self.legs.values_mut() {
                leg.close();
            }
        }
    }

    fn are_closed(&self) -> bool {
        self.legs.values().all(Leg::is_closed)
    }

    fn poll(&mut self, cx: &mut Context<'_>, output: &mut BytesMut) -> bool {
        self.poll_nodes(cx);
        let now = self.gateway.clock.moment();
        if let Some(at) = self.gateway.lease.woke_at(now) {
            self.in_flight_table.note_stall(at);
        }
        let mut has_more = false;
        let mut ended = Vec::new();
        let ids = self.legs.range(self.first..).chain(self.legs.range(..self.first));
        for id in Vec::from_iter(ids.map(|(&id, _)| id)) {
            match self.read(id, cx, output, now) {
                Ok(false) => {}
                Ok(true) => {
                    has_more = true;
                    self.first = id + 1;
                    break;
                }
                Err(error) => ended.push((id, error)),
            }
        }
        self.report_leases(now);
        for (id, error) in ended {
            self.lose(id, &error.cause(), now);
        }
        let idle = self.legs.iter().filter(|(_, leg)| leg.is_needless(now));
        let idle = idle.map(|(&id, _)| id).filter(|&id| !self.in_flight_table.has_any_of(Some(id)));
        for id in Vec::from_iter(idle) {
            self.lose(id, "it is not listed", now);
        }
        let ready = WorkerState::Ready { seniority: self.seniority };
        let is_ready = self.in_flight_table.is_ready();
        self.report_worker(if is_ready { ready } else { WorkerState::NotReady });
        self.settle(output);
        // After all deliveries of this turn, so that a consumer with a new job is not idle.
        self.review_departure(now);
        for (place, leg) in self.legs.values_mut().enumerate() {
            // The client counts at the node of its oldest leg.
            leg.set_counted(place == 0);
            let _ = leg.wire().poll_write(cx);
        }
        self.counted.legs.set(self.legs.len());
        self.counted.waiting.set(self.in_flight_table.waiting());
        self.report_counts(self.in_flight_table.delivered());
        self.arm(cx, now);
        has_more
    }

    /// Lets `/stats` show all that a lookup consumer gets, at the node of its connection.
    fn report_counts(&mut self, in_flight: usize) {
        if self.reach == Reach::Lookup {
            self.counts.ready = self.in_flight_table.ready() as u64;
            self.counts.in_flight = in_flight as u64;
            self.counts.messages += self.in_flight_table.take_deliveries();
            self.client.set_leg_counts(self.counts);
        }
    }

    fn review_departure(&mut self, now: Moment) {
        match self.departure.review(&self.in_flight_table, now) {
            Verdict::Stays => {}
            Verdict::GetsNoMoreJobs => {
                self.is_stopping = true;
                self.begin_closing();
            }
            Verdict::Leaves => {
                let Self { topic, channel, .. } = self;
                info!(%topic, %channel, "closing an idle consumer of a gateway that is cut off");
                self.is_dismissed = true;
                self.begin_closing();
                self.client.wake.close();
            }
        }
    }

    fn lose(&mut self, id: NodeId, cause: &str, now: Moment) {
        let Some(leg) = self.legs.remove(&id) else { return };
        let node = leg.node();
        debug!(node, cause, "a gateway connection to a node has ended");
        // Only the ids of Grapevine's nodes are unique in the cluster.
        self.in_flight_table.lost(id, leg.is_to_grapevine());
        self.nodes.ended(node, now, rand::random());
        if self.reach == Reach::Cluster && node == OWN && leg.is_listed() {
            self.client.wake.close(); // the channel was deleted: a direct client is closed too
        }
    }

    /// Lets the next deadline wake the task.
    fn arm(&mut self, cx: &mut Context<'_>, now: Moment) {
        let retry = self.nodes.next_due();
        let has_unlisted = self.legs.values().any(|leg| !leg.is_listed());
        let check = has_unlisted.then(|| now + UNLISTED_IDLE_MAX);
        let of_cores = self.in_flight_table.next_due().min(self.departure.next_due());
        let session = (!self.is_closing).then_some(self.session_due);
        let due = [retry, check, session].into_iter().flatten().fold(of_cores, Moment::min);
        if self.armed <= now || due < self.armed {
            self.armed = due;
            if due < Moment::MAX {
                self.timer.as_mut().reset(self.gateway.clock.instant(due));
            }
        }
        if self.armed < Moment::MAX && self.timer.as_mut().poll(cx).is_ready() {
            self.armed = Moment::MAX;
            cx.waker().wake_by_ref();
        }
    }
}
