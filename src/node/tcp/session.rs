//! The session of one client: runs its commands, and collects its messages and responses.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use grapevine_broker::{DiskReads, Notifier, Pulled, WorkerState};
use grapevine_clock::Clock;
use grapevine_protocol::{
    ClientError, ClientSettings, ClientState, Code, Command, Decoded, Decoder, Gate, Moment, Verb,
    frame,
};
use grapevine_storage::Batch;
use tracing::debug;

use self::access::Access;
use self::auth::SessionAuth;
use self::awaiting::Awaiting;
pub(crate) use self::delivery::Answer;
use self::delivery::Subscription;
use self::destination::{Again, Destination};
use self::forward::UnderWay;
use self::parked::Parked;
pub(crate) use super::options::SessionOptions;
use super::upgrade::Upgrades;
use crate::client::Client;
use crate::gateway::legs::Legs;
use crate::gateway::relay::Relay;
use crate::listener::Port;
use crate::topic::Topic;

mod access;
mod auth;
mod awaiting;
mod delivery;
mod destination;
mod forward;
mod identify;
mod lookup_consumer;
mod other_nodes;
mod parked;
mod publish;
mod relay;

/// Maximum number of commands before deliveries and other connections get their turn.
const COMMANDS_PER_TURN_MAX: usize = 1_024;

/// Maximum size of the bodies in a pull, and of the output before a pull waits for a write.
const PULL_BYTES_MAX: usize = 64 * 1024;

/// Output buffers larger than this are not kept for the next turn.
const OUTPUT_BYTES_KEPT_MAX: usize = 256 * 1024;

/// Why running commands has stopped.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Progress {
    /// The turn is over; there may be more commands.
    MayContinue,
    /// The stream must be upgraded after the output is written.
    MustUpgrade,
    /// More bytes are needed.
    NeedsInput,
    /// The connection must end after the output is written.
    Over,
}

/// Result of running the commands of one turn.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Done {
    pub(crate) progress: Progress,
    pub(crate) commands: usize,
}

/// The state of one client's connection.
pub(crate) struct Session {
    port: Port,
    /// Whether the client may still be sending a refused body, or commands after a refused one.
    has_refused_input: bool,
    client: Arc<Client>,
    settings: ClientSettings,
    decoder: Decoder,
    /// Decides which commands the decoder allows.
    protocol: Gate,
    bytes_wanted: usize,
    is_input_ended: bool,
    upgrades: Option<Upgrades>,
    auth: Option<Box<SessionAuth>>,
    access: Access,
    subscription: Option<Subscription>,
    /// The subscription at a gateway. Beside `subscription`: the legs to other nodes.
    legs: Option<Box<Legs>>,
    /// The last RDY, for a leg that opens later.
    ready: u64,
    /// Beside legs: the client's messages and leases at this node, which use up credits too.
    own_unanswered: u64,
    /// Whether the legs have lowered the RDY at this node.
    is_own_ready_limited: bool,
    notifier: Notifier,
    /// Where the current command begins in the input.
    command_at: usize,
    answers: Vec<Answer>,
    batch: Batch,
    destination: Destination,
    /// The publishes of the last turn, while their home has not answered.
    under_way: Option<Box<UnderWay>>,
    /// The topic of the last publish.
    recent: Option<Arc<Topic>>,
    /// Publishes that are acknowledged once they are synced, or have their replicas.
    awaiting: Awaiting,
    parked: Parked,
    output: BytesMut,
    has_responses: bool,
    /// The output holds a message delivered for the first time.
    has_new: bool,
    flush_at: Option<Moment>,
    pulled: Pulled,
    disk_reads: DiskReads,
}

impl Session {
    pub(crate) fn new(port: Port, client: Arc<Client>) -> Self {
        let options = &port.options;
        let settings = (*client.settings()).clone();
        let auth = options.auth.as_ref().map(|auth| Box::new(SessionAuth::new(Arc::clone(auth))));
        let protocol = Gate { tls_missing: options.is_tls_required, ..Gate::default() };
        let destination = match (&port.gateway, &port.registry) {
            (Some(gateway), None) => {
                let relay = Relay::new(gateway, "no node is reachable".to_owned());
                Destination::Relay { relay, again: None }
            }
            _ => Destination::Undecided,
        };
        Self {
            access: Access::new(options, &client),
            port,
            has_refused_input: false,
            command_at: 0,
            legs: None,
            ready: 0,
            own_unanswered: 0,
            is_own_ready_limited: false,
            notifier: Notifier::default(),
            client,
            settings,
            decoder: Decoder::default(),
            protocol,
            bytes_wanted: 0,
            is_input_ended: false,
            upgrades: None,
            auth,
            subscription: None,
            answers: Vec::new(),
            batch: Batch::new(),
            destination,
            under_way: None,
            recent: None,
            awaiting: Awaiting::default(),
            parked: Parked::default(),
            output: BytesMut::new(),
            has_responses: false,
            has_new: false,
            flush_at: None,
            pulled: Pulled::default(),
            disk_reads: DiskReads::default(),
        }
    }

    pub(crate) const fn clock(&self) -> Clock {
        self.port.clock
    }

    pub(crate) const fn client(&self) -> &Arc<Client> {
        &self.client
    }

    pub(crate) const fn heartbeat_interval(&self) -> Option<Duration> {
        self.settings.heartbeat_interval
    }

    pub(crate) fn heartbeat_after(&self, now: Moment) -> Option<Moment> {
        Some(now + self.settings.heartbeat_interval?)
    }

    /// Bytes of the incomplete command, as far as known.
    pub(crate) const fn bytes_wanted(&self) -> usize {
        self.bytes_wanted
    }

    pub(crate) const fn end_of_input(&mut self) {
        self.is_input_ended = true;
    }

    /// Whether another pull would deliver more right now.
    pub(crate) const fn has_more(&self) -> bool {
        self.pulled.has_more
    }

    /// Whether the output must be written now.
    ///
    /// Responses and new messages are sent at once, unless more can be added to them. Redelivered
    /// messages may wait for `output_buffer_timeout`, as all messages do in nsqd. So a client that
    /// requeues in a loop does not spin.
    pub(crate) fn must_flush(&self) -> bool {
        if self.output.is_empty() {
            return false;
        }
        let is_full = self.output.len() >= PULL_BYTES_MAX.min(self.settings.output_buffer_size);
        let may_wait = self.pulled.is_ready && self.flush_at.is_some() && !self.has_new;
        self.has_responses || is_full || !(self.pulled.has_more || may_wait)
    }

    /// The latest time to write output that may wait.
    pub(crate) const fn flush_at(&self) -> Option<Moment> {
        self.flush_at
    }

    /// The output buffer, for a response. The caller flushes it.
    pub(crate) const fn output(&mut self) -> &mut BytesMut {
        &mut self.output
    }

    pub(crate) fn take_output(&mut self) -> BytesMut {
        self.has_responses = false;
        self.has_new = false;
        self.flush_at = None;
        std::mem::take(&mut self.output)
    }

    pub(crate) fn give_back_output(&mut self, output: BytesMut) {
        if output.capacity() <= OUTPUT_BYTES_KEPT_MAX && self.has_traffic() {
            self.output = output;
            self.output.clear();
        }
    }

    /// Whether to keep the output buffer. Quiet connections have none.
    fn has_traffic(&self) -> bool {
        self.subscription.is_some() || self.legs.is_some() || self.recent.is_some()
    }

    /// Runs the complete commands of `input` and removes them from it.
    pub(crate) async fn commands(&mut self, input: &mut BytesMut) -> Done {
        self.begin_auth_turn();
        self.end_needless_relay();
        let mut consumed = 0;
        let mut commands = 0;
        let progress = loop {
            let is_long = commands >= COMMANDS_PER_TURN_MAX && !self.may_extend_turn(commands);
            if is_long || self.destination.is_full() {
                break Progress::MayContinue;
            }
            self.command_at = consumed;
            match self.decoder.decode(&input[consumed..], self.protocol, &self.port.options.limits)
            {
                // Most commands of a consumer are these, and a future for each would cost more.
                Ok(Decoded::Command { command: Command::Fin(id), consumed: length })
                    if !self.destination.has_unsent() =>
                {
                    self.answers.push(Answer::Finish(id));
                    consumed += length;
                    commands += 1;
                }
                Ok(Decoded::Command { command, consumed: length }) => {
                    let result = self.execute(command).await;
                    consumed += length;
                    commands += 1;
                    if let Err(error) = result
                        && self.fail_in_order(error).await
                    {
                        break Progress::Over;
                    }
                    if self.upgrades.is_some() {
                        break Progress::MustUpgrade;
                    }
                }
                Ok(Decoded::MpubStarted { topic }) => {
                    if let Err(error) = self.mpub_started(topic).await
                        && self.fail_in_order(error).await
                    {
                        break Progress::Over;
                    }
                }
                Ok(Decoded::Incomplete { needed }) => {
                    self.bytes_wanted = input.len() - consumed + needed;
                    break self.await_rest_of(&input[consumed..]);
                }
                Ok(Decoded::LineTooLong) => break Progress::Over,
                Err(error) => {
                    self.answer_earlier().await;
                    self.fail(&error);
                    break Progress::Over;
                }
            }
        };
        let progress = self.end_of_turn(progress).await;
        if let Destination::Relay { again, .. } = &mut self.destination
            && let Some(Again { mut earlier, from }) = again.take()
        {
            earlier.unsplit(input.split_off(from));
            *input = earlier;
            self.decoder = Decoder::default();
            return Done { progress: Progress::MayContinue, commands };
        }
        self.consume_input(input, consumed);
        Done { progress, commands }
    }

    async fn end_of_turn(&mut self, progress: Progress) -> Progress {
        let stored = match progress {
            Progress::Over => Box::pin(self.await_home()).await,
            _ if self.may_read_ahead() => Box::pin(self.begin_forward()).await,
            _ => self.store_batch().await,
        };
        if let Err(error) = stored
            && self.fail(&error)
        {
            return Progress::Over;
        }
        if progress == Progress::NeedsInput && self.is_input_ended {
            if let Some(error) = self.decoder.at_end() {
                self.answer_earlier().await;
                self.fail(&error);
            }
            return Progress::Over;
        }
        progress
    }

    /// As [`fail`](Self::fail), after the answers to the publishes that are under way. If one of
    /// those fails, the client gets that error.
    async fn fail_in_order(&mut self, error: ClientError) -> bool {
        let earlier = Box::pin(self.await_home()).await.err();
        self.fail(&earlier.unwrap_or(error))
    }

    /// Writes an error frame. Returns `true` if the error ends the connection.
    fn fail(&mut self, error: &ClientError) -> bool {
        if matches!(self.destination, Destination::Relay { again: Some(_), .. }) {
            return true;
        }
        debug!(client = %self.client.remote_address, %error, "command refused");
        frame::error(&mut self.output, error);
        self.has_responses = true;
        self.has_refused_input = matches!(error.code, Code::BadMessage | Code::BadBody)
            || self.settings.precise_errors && error.is_fatal();
        error.is_fatal()
    }

    pub(crate) const fn has_refused_input(&self) -> bool {
        self.has_refused_input
    }

    fn respond(&mut self, data: &[u8]) {
        frame::response(&mut self.output, data);
        self.has_responses = true;
    }

    /// Answers everything before a refused command first.
    pub(super) async fn answer_earlier(&mut self) {
        if let Err(error) = self.store_batch().await {
            self.fail(&error);
        }
        self.apply_answers();
    }

    async fn execute(&mut self, command: Command<'_>) -> Result<(), ClientError> {
        let is_publish =
            matches!(command, Command::Pub { .. } | Command::Mpub { .. } | Command::Dpub { .. });
        if let Some(legs) = self.legs.as_mut().filter(|_| is_publish) {
            legs.answer(&mut self.answers, &mut self.output);
            Box::pin(legs.catch_up(&mut self.output)).await;
        }
        let answer = match command {
            _ if is_publish && matches!(self.destination, Destination::Relay { .. }) => {
                return Box::pin(self.pass_on(command)).await;
            }
            Command::Pub { topic, body } => return self.publish(Verb::Pub, topic, body, 0).await,
            Command::Fin(id) => Answer::Finish(id),
            Command::Req(id, delay) => self.requeue(id, Duration::from_millis(delay)),
            Command::Touch(id) => Answer::Touch(id),
            Command::Rdy(count) => {
                self.notifier.ready_changed();
                self.ready = count;
                Answer::Ready(count)
            }
            Command::Nop => {
                let Some(answer) = self.take_words_of_leg() else { return Ok(()) };
                answer
            }
            other => {
                if !is_publish {
                    self.store_batch().await?;
                } else if self.destination.has_unsent() && !self.may_forward_more() {
                    self.set_batch_aside().await?;
                }
                self.apply_answers();
                return self.execute_rarely(other).await;
            }
        };
        if self.destination.has_unsent() {
            self.store_batch().await?;
        }
        // The next pull applies it under the same lock.
        self.answers.push(answer);
        Ok(())
    }

    /// Runs commands that are answered at once, after everything before them.
    async fn execute_rarely(&mut self, command: Command<'_>) -> Result<(), ClientError> {
        match command {
            Command::Mpub { topic, messages } => self.publish_many(topic, messages).await,
            Command::Dpub { topic, delay_ms, body } => {
                let delay_ns = i64::try_from(delay_ms * 1_000_000).unwrap_or(i64::MAX);
                let deliver_at = match delay_ms {
                    0 => 0,
                    _ => grapevine_clock::wall_ns().saturating_add(delay_ns),
                };
                self.publish(Verb::Dpub, topic, body, deliver_at).await
            }
            Command::Sub { topic, channel } => self.subscribe(topic, channel).await,
            Command::Cls => {
                self.protocol.state = ClientState::Closing;
                self.client.set_state(self.protocol.state);
                if let Some(legs) = &mut self.legs {
                    Box::pin(legs.close(&mut self.output)).await;
                }
                self.answers.push(Answer::Ready(0));
                // A gateway sends CLS also for a worker that has crashed.
                if !self.notifier.reports_worker() {
                    self.answers.push(Answer::Worker(WorkerState::Dismissed));
                }
                self.apply_answers();
                self.respond(frame::CLOSE_WAIT);
                Ok(())
            }
            Command::Identify(body) => self.identify(body),
            // Boxed: AUTH is rare, and large next to the rest of the task.
            Command::Auth(secret) => Box::pin(self.authenticate(secret)).await,
            Command::Pub { .. }
            | Command::Fin(_)
            | Command::Req(..)
            | Command::Touch(_)
            | Command::Rdy(_)
            | Command::Nop => Ok(()),
        }
    }

    /// Ends the session. Other consumers get the messages that this client held.
    pub(crate) fn close(&mut self) {
        self.apply_answers();
        if let Some(subscription) = self.subscription.take() {
            subscription.topic.channels().unsubscribe(&subscription.channel, self.client.id);
        }
        if let Some(legs) = &mut self.legs {
            legs.note_client_lost();
        }
        self.end_legs();
        if let Some(registry) = &self.port.registry {
            registry.remove_client(self.client.id);
        }
    }
}
