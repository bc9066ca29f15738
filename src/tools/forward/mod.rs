//! Forwards a consumer's messages to other servers, for `nsq_to_http` and `nsq_to_nsq`.

mod destinations;
mod report;

use std::pin::pin;
use std::time::{Duration, Instant};

use bytes::Bytes;
use grapevine_client::{Consumer, Delivery, Options, Subscription};
use grapevine_net::task::Tasks;
use parking_lot::Mutex;
use rand::RngExt as _;

use super::command_line::{log, stopped};
use destinations::Destinations;
pub(super) use destinations::Mode;
use report::{Report, STATUS_EVERY_MAX};

/// Why a destination did not take a message.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) why: String,
    pub(super) blame: Blame,
}

/// The cause of a failure.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Blame {
    /// The destination: any message would have failed.
    Destination,
    /// The message: this destination takes others.
    Message,
    /// Unknown: the answer does not say.
    Either,
}

/// Sends messages to destinations, which are known by their index.
pub(super) trait Sink: Send + Sync {
    /// Returns when the destination has answered for the message.
    fn send(
        &self,
        destination: usize,
        body: &Bytes,
    ) -> impl Future<Output = Result<(), Failure>> + Send;
}

/// Sends messages to destinations that work, then finishes or requeues them.
#[derive(Debug)]
pub(super) struct Forwarder {
    state: Mutex<Forwarding>,
    requeue_delay: Duration,
    requeue_delay_max: Duration,
}

#[derive(Debug)]
struct Forwarding {
    destinations: Destinations,
    report: Report,
}

impl Forwarder {
    /// `names` are the destinations' names in the log. There is a status line every `status_every`
    /// messages; 0 means none.
    pub(super) fn new(
        names: &[String],
        mode: Mode,
        status_every: usize,
        options: &Options,
    ) -> Self {
        let report = Report::new(names, status_every);
        if let Some(warning) = report.warning() {
            log(&warning);
        }
        let destinations = Destinations::new(names.len(), mode);
        Self {
            state: Mutex::new(Forwarding { destinations, report }),
            requeue_delay: options.default_requeue_delay,
            requeue_delay_max: options.max_requeue_delay,
        }
    }

    /// Sends `body` in place of `message`, then finishes the message or requeues it.
    pub(super) async fn forward(&self, message: Delivery, body: &Bytes, sink: &impl Sink) {
        let began = Instant::now();
        let done = if self.state.lock().destinations.mode() == Mode::All {
            self.send_to_all(body, sink).await
        } else {
            self.send_to_one(body, sink, || message.touch()).await
        };
        match done {
            Ok(()) => {
                message.finish();
                say(self.state.lock().report.done(began.elapsed()));
            }
            Err(Blame::Destination) => message.requeue(),
            Err(Blame::Message) => self.postpone(message),
            Err(Blame::Either) => {
                let is_first = message.attempts() <= 1;
                if self.state.lock().destinations.refused_by_all(is_first) {
                    self.postpone(message);
                } else {
                    message.requeue();
                }
            }
        }
    }

    /// Requeues a message, each time with a longer delay. Other messages do not wait.
    pub(super) fn postpone(&self, message: Delivery) {
        let delay = self.requeue_delay.saturating_mul(message.attempts().into());
        message.requeue_after(delay.min(self.requeue_delay_max));
    }

    /// Tries one destination after the other, until one takes the message. `touch` extends the
    /// message's timeout before each further try.
    async fn send_to_one(
        &self,
        body: &Bytes,
        sink: &impl Sink,
        touch: impl Fn(),
    ) -> Result<(), Blame> {
        let mut tried = Vec::new();
        let mut unclear = Vec::new();
        let mut blame = Blame::Message;
        while let Some(index) = self.choose(&tried) {
            if !tried.is_empty() {
                touch();
            }
            match self.send(index, body, sink).await {
                Ok(()) => {
                    // Another destination has taken the message, so the message was not to blame.
                    let state = &mut *self.state.lock();
                    for at in unclear {
                        state.destinations.failed(at, Instant::now());
                    }
                    return Ok(());
                }
                Err(Blame::Destination) => blame = Blame::Destination,
                Err(Blame::Message) => {}
                Err(Blame::Either) => {
                    unclear.push(index);
                    if blame == Blame::Message {
                        blame = Blame::Either;
                    }
                }
            }
            tried.push(index);
        }
        Err(blame)
    }

    async fn send_to_all(&self, body: &Bytes, sink: &impl Sink) -> Result<(), Blame> {
        let count = self.state.lock().destinations.len();
        for index in 0..count {
            self.send(index, body, sink).await?;
        }
        Ok(())
    }

    fn choose(&self, tried: &[usize]) -> Option<usize> {
        let random = rand::rng().random();
        self.state.lock().destinations.choose(Instant::now(), random, tried)
    }

    async fn send(&self, index: usize, body: &Bytes, sink: &impl Sink) -> Result<(), Blame> {
        let began = Instant::now();
        let sent = sink.send(index, body).await;
        let now = Instant::now();
        let Forwarding { destinations, report } = &mut *self.state.lock();
        match sent {
            Ok(()) => {
                destinations.worked(index, now, now - began);
                say(report.worked(index, now - began));
                Ok(())
            }
            Err(Failure { why, blame }) => {
                if blame == Blame::Destination {
                    destinations.failed(index, now);
                }
                say(report.failed(index, &why, now));
                Err(blame)
            }
        }
    }
}

fn say(line: Option<String>) {
    if let Some(line) = line {
        log(&line);
    }
}

/// The value of `-status-every`.
///
/// # Errors
///
/// The value is above [`STATUS_EVERY_MAX`].
pub(super) fn status_every(value: i64) -> Result<usize, String> {
    let every = usize::try_from(value).unwrap_or(0);
    if every > STATUS_EVERY_MAX {
        return Err(format!("--status-every must be at most {STATUS_EVERY_MAX}"));
    }
    Ok(every)
}

/// Calls `handle` for every message of `subscriptions` until a signal, then waits for the answers.
/// Each subscription has at most `at_once` calls at the same time.
///
/// # Errors
///
/// A consumer could not start.
pub(super) async fn run<F>(
    subscriptions: Vec<Subscription>,
    at_once: usize,
    handle: impl Fn(Delivery) -> F + Clone + Send + 'static,
) -> Result<(), String>
where
    F: Future<Output = ()> + Send + 'static,
{
    let mut stopped = pin!(stopped());
    let mut consumers = Vec::new();
    for subscription in subscriptions {
        tokio::select! {
            consumer = Consumer::start(subscription) => {
                consumers.push(consumer.map_err(|error| error.to_string())?);
            }
            () = &mut stopped => return Ok(()),
        }
    }
    let stoppers: Vec<_> = consumers.iter().map(Consumer::stopper).collect();
    let mut running = Tasks::default();
    for consumer in consumers {
        running.spawn(handle_all(consumer, at_once, handle.clone()));
    }
    stopped.await;
    for stopper in stoppers.iter() {
        stopper.stop();
    }
    running.join_all().await;
    Ok(())
}

async fn handle_all<F>(mut consumer: Consumer, at_once: usize, handle: impl Fn(Delivery) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let mut handling = Tasks::default();
    while let Some(message) = consumer.next().await {
        while handling.try_join_next().is_some() {}
        if handling.len() >= at_once {
            handling.join_next().await;
        }
        handling.spawn(handle(message));
    }
    // Messages without an answer have lost their connection, so nothing waits for them.
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Destinations with fixed answers, and how often each was asked.
    struct Fixed(Vec<(Option<Blame>, Mutex<usize>)>);

    impl Fixed {
        fn new<const N: usize>(answers: [Option<Blame>; N]) -> Self {
            Self(answers.map(|answer| (answer, Mutex::new(0))).into())
        }

        fn asked(&self) -> Vec<usize> {
            self.0.iter().map(|(_, asked)| std::mem::take(&mut *asked.lock())).collect()
        }
    }

    impl Sink for Fixed {
        async fn send(&self, destination: usize, _: &Bytes) -> Result<(), Failure> {
            let (answer, asked) = &self.0[destination];
            *asked.lock() += 1;
            answer.map_or(Ok(()), |blame| Err(Failure { why: "no".to_owned(), blame }))
        }
    }

    /// The outcome of three messages, and how often each destination was asked.
    async fn outcome<const N: usize>(
        mode: Mode,
        answers: [Option<Blame>; N],
    ) -> ([Option<Blame>; 3], Vec<usize>) {
        let names = vec![String::new(); N];
        let forwarder = Forwarder::new(&names, mode, 0, &Options::default());
        let sink = Fixed::new(answers);
        let body = Bytes::new();
        let mut outcomes = [None; 3];
        for outcome in &mut outcomes {
            *outcome = match mode {
                Mode::All => forwarder.send_to_all(&body, &sink).await,
                _ => forwarder.send_to_one(&body, &sink, || ()).await,
            }
            .err();
        }
        (outcomes, sink.asked())
    }

    #[tokio::test]
    async fn messages_go_around_a_destination_that_fails() {
        // The first message finds the failure, and arrives all the same.
        for blame in [Blame::Destination, Blame::Either] {
            let found = outcome(Mode::HostPool, [Some(blame), None]).await;
            assert_eq!(found, ([None; 3], vec![1, 3]), "{blame:?}");
        }
        let found = outcome(Mode::HostPool, [Some(Blame::Message), None]).await;
        assert_eq!(found, ([None; 3], vec![3, 3]), "it may take the next one");
    }

    #[tokio::test]
    async fn a_message_is_to_blame_if_no_destination_fails_otherwise() {
        let refused = Some(Blame::Message);
        let found = outcome(Mode::RoundRobin, [refused, refused]).await;
        assert_eq!(found, ([refused; 3], vec![3, 3]));
        let unclear = Some(Blame::Either);
        assert_eq!(outcome(Mode::RoundRobin, [refused, unclear]).await.0, [unclear; 3]);
        let down = Some(Blame::Destination);
        assert_eq!(outcome(Mode::RoundRobin, [refused, unclear, down]).await.0[0], down);
    }

    #[tokio::test]
    async fn all_destinations_get_every_message_up_to_one_that_fails() {
        assert_eq!(outcome(Mode::All, [None, None]).await, ([None; 3], vec![3, 3]));
        let down = Some(Blame::Destination);
        assert_eq!(outcome(Mode::All, [None, down, None]).await, ([down; 3], vec![3, 3, 0]));
    }
}
