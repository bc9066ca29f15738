//! A client's connections to the nodes of its topic.
//!
//! The client's own task polls them, and only while its output is not full. So a client that does
//! not read holds the nodes back through TCP.

mod answers;
mod leg;
mod open;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::BytesMut;
use grapevine_broker::{Signal as _, WorkerState};
use grapevine_client::{ClientError as LegError, Nodes};
use grapevine_gateway::{Departure, InFlightTable, NodeId, Step, UNLISTED_IDLE_MAX, Verdict};
use grapevine_leases::JobLease;
use grapevine_net::task::{self, Tasks};
use grapevine_protocol::frame::{self, Frame};
use grapevine_protocol::{ChannelName, ClientError, Code, Moment, TopicName};
use tokio::time::{Sleep, sleep, timeout};
use tracing::{debug, info};

use self::leg::Leg;
use self::open::{Event, SubAnswers};
use super::directory::OWN;
use super::metrics::GaugeShare;
use super::words::{END_ISOLATION, ISOLATE, lease_in, timestamp_in};
use super::{ClientDialer, Gateway, Purpose};
use crate::Topic;
use crate::client::Client;
use crate::tcp::session::Answer;

/// How long a command waits for the nodes.
const LEG_TIMEOUT: Duration = Duration::from_secs(1);

/// The longest pause before a node is tried again.
const RETRY_MAX: Duration = Duration::from_secs(2);

/// Legs are not read while the client's output is longer.
const OUTPUT_BYTES_MAX: usize = 128 * 1024;

/// Which nodes a client gets legs to.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Reach {
    /// All that deliver its topic. It is a client of a gateway's port.
    Cluster,
    /// The topic's home. It is subscribed at the own node too.
    Home,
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

    /// One leg that follows the topic's home, for a client that is subscribed at the own node.
    pub(crate) fn to_home(
        gateway: &Arc<Gateway>,
        client: &Arc<Client>,
        secret: &[u8],
        topic: &Topic,
        channel: ChannelName,
    ) -> Self {
        let mut legs =
            Self::new(Reach::Home, gateway, client, secret, topic.name().clone(), channel);
        legs.take_event(Event::Role(topic.watch_home()));
        legs.await_stop();
        legs.in_flight_table.pass_late_messages();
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
            Reach::Home => Purpose::ConsumeAtHome,
        };
        Self {
            reach,
            gateway: Arc::clone(gateway),
            dialer: gateway.dialer(client, secret, purpose),
            nodes: Nodes::new(&[], RETRY_MAX),
            legs: BTreeMap::new(),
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
            topic,
            channel,
        }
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

    /// Takes the client's RDY.
    pub(crate) fn set_ready(&mut self, count: u64) {
        if !self.is_closing {
            self.in_flight_table.set_ready(usize::try_from(count).unwrap_or(usize::MAX));
        }
    }

    /// The number of jobs that the client has from the legs, unless it can answer none of them.
    pub(crate) fn running(&self) -> u64 {
        let table = &self.in_flight_table;
        if table.has_any_of(None) { table.delivered() as u64 } else { 0 }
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
        self.is_closing && has_all && !self.in_flight_table.has_any_of(None)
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
        self.arm(cx, now);
        has_more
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

    /// Reads one leg. Returns `true` if `output` is full.
    fn read(
        &mut self,
        id: NodeId,
        cx: &mut Context<'_>,
        output: &mut BytesMut,
        now: Moment,
    ) -> Result<bool, LegError> {
        let Some(leg) = self.legs.get_mut(&id) else { return Ok(false) };
        while output.len() < OUTPUT_BYTES_MAX {
            let wire = leg.wire();
            let passed =
                self.in_flight_table.admit(id, now, |it| wire.pass_timed_messages(output, it));
            if passed > 0 {
                leg.note_message(now);
                continue;
            }
            match leg.wire().frame()? {
                Some(Frame::Message(message)) => {
                    leg.note_message(now);
                    let step = &mut |step| carry_out(step, output, Some(leg));
                    self.in_flight_table.arrived(id, message, now, step);
                }
                Some(Frame::Response(data)) => match &*data {
                    frame::READY => self.in_flight_table.notified(id),
                    frame::IDLE => self.in_flight_table.notified_idle(id, now),
                    ISOLATE => self.in_flight_table.set_isolated(id, true),
                    END_ISOLATION => self.in_flight_table.set_isolated(id, false),
                    frame::CLOSE_WAIT => leg.note_closed(),
                    words => {
                        if let Some(timestamp) = timestamp_in(words) {
                            leg.note_lease_timestamp(timestamp);
                        } else if let Some(lease) = lease_in(words, now) {
                            leg.note_message(now);
                            let lease = lease.with_timestamp(leg.take_lease_timestamp());
                            self.in_flight_table.leased(id, lease, now);
                        }
                    }
                },
                Some(Frame::Error(data)) => {
                    let text = String::from_utf8_lossy(&data).into_owned();
                    let Some(error) = ClientError::parse(&text).filter(|it| !it.is_fatal()) else {
                        let address = leg.node().into();
                        return Err(LegError::Refused { address, text });
                    };
                    // This answers the gateway's own TOUCH of a message that had to wait here.
                    if error.code == Code::TouchFailed && !self.has_touched {
                        continue;
                    }
                    frame::error(output, &error);
                    self.unrefused = self.unrefused.saturating_sub(1);
                }
                None => match leg.wire().poll_read_in_time(cx) {
                    Poll::Ready(read) => read?,
                    Poll::Pending => return Ok(false),
                },
            }
        }
        Ok(true)
    }

    fn settle(&mut self, output: &mut BytesMut) {
        self.in_flight_table.settle(self.gateway.clock.moment(), &mut |step| {
            let leg = match &step {
                Step::Deliver(_) => None,
                Step::Touch(node, _) | Step::GiveBack(node, _) | Step::TakeLease(node, _) => {
                    self.legs.get_mut(node)
                }
                Step::Ready(update) => self.legs.get_mut(&update.node),
            };
            carry_out(step, output, leg);
        });
    }

    fn lose(&mut self, id: NodeId, cause: &str, now: Moment) {
        let Some(leg) = self.legs.remove(&id) else { return };
        let node = leg.node();
        debug!(node, cause, "a gateway connection to a node has ended");
        // Only the ids of Grapevine's nodes are unique in the cluster.
        self.in_flight_table.lost(id, leg.is_to_grapevine());
        self.nodes.ended(node, now, rand::random());
        if node == OWN && leg.is_listed() {
            self.client.wake.close(); // the channel was deleted: a direct client is closed too
        }
    }

    /// Lets the next deadline wake the task.
    fn arm(&mut self, cx: &mut Context<'_>, now: Moment) {
        let retry = self.nodes.next_due();
        let has_unlisted = self.legs.values().any(|leg| !leg.is_listed());
        let check = has_unlisted.then(|| now + UNLISTED_IDLE_MAX);
        let of_cores = self.in_flight_table.next_due().min(self.departure.next_due());
        let due = retry.into_iter().chain(check).fold(of_cores, Moment::min);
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

/// Writes a step to the client's `output`, or to the leg that it names.
fn carry_out(step: Step, output: &mut BytesMut, leg: Option<&mut Leg>) {
    match (step, leg) {
        (Step::Deliver(message), _) => frame::pass_on(output, &message),
        (Step::Touch(_, id), Some(leg)) => leg.send(Answer::Touch(id)),
        (Step::GiveBack(_, id), Some(leg)) => leg.send(Answer::Unseen(id)),
        (Step::TakeLease(_, id), Some(leg)) => leg.send(Answer::LeaseTaken(id)),
        (Step::Ready(update), Some(leg)) => leg.send(Answer::Ready(update.ready as u64)),
        (_, None) => {}
    }
}
