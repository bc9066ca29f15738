//! Publishing to one node.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use grapevine_net::task;
use grapevine_protocol::TopicName;
use grapevine_protocol::frame::Frame;
use grapevine_protocol::request;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tracing::{error, info};

use crate::connect::Dialer;
use crate::message::{Message, check_value};
use crate::wire::Wire;
use crate::{ClientError, Options};

/// The most publishes under way on one connection.
const SENT_MAX: usize = 10_000;

/// Size of the output, in bytes, above which no further publish is added.
const OUTPUT_BYTES_MAX: usize = 256 * 1024;

/// Refusals that concern only one message.
const ABOUT_MESSAGES: [&str; 2] = ["E_BAD_MESSAGE", "E_BAD_BODY"];

/// A node to publish to. Cheap to clone.
///
/// The first publish connects, and so does the first one after an error. Publishes of many tasks
/// share one connection and do not wait for each other. For several nodes, use a
/// [`FailoverProducer`](crate::FailoverProducer).
#[derive(Clone, Debug)]
pub struct Producer(Arc<Owner>);

/// Ends the connection when the last clone is dropped.
#[derive(Debug)]
struct Owner {
    address: Arc<str>,
    options: Options,
    queue: Arc<Queue>,
}

impl Drop for Owner {
    fn drop(&mut self) {
        let mut waiting = self.queue.0.lock();
        waiting.is_over = true;
        if let Some(waker) = waiting.waker.take() {
            waker.wake();
        }
    }
}

/// Passes publishes to the task of the connection.
#[derive(Debug, Default)]
struct Queue(Mutex<Waiting>);

#[derive(Debug, Default)]
struct Waiting {
    publishes: VecDeque<Publish>,
    has_task: bool,
    /// Whether no more publishes will come.
    is_over: bool,
    waker: Option<Waker>,
}

/// Messages to publish, and the channel for the answer.
#[derive(Debug)]
struct Publish {
    topic: TopicName,
    what: What,
    answer: oneshot::Sender<Result<(), ClientError>>,
}

#[derive(Debug)]
enum What {
    One(Bytes),
    /// A message with the parameter that names its id.
    WithId {
        parameter: Vec<u8>,
        body: Bytes,
    },
    Deferred(Duration, Bytes),
    All(Vec<Bytes>),
    /// Boxed, so that the other publishes stay small.
    Message(Box<Message>),
}

impl Publish {
    fn write(&self, out: &mut BytesMut) {
        match &self.what {
            What::One(body) => request::publish(out, &self.topic, body),
            What::WithId { parameter, body } => {
                let at = out.len();
                request::publish(out, &self.topic, body);
                request::add_words(out, at, parameter);
            }
            What::Deferred(delay, body) => {
                request::publish_deferred(out, &self.topic, delay.as_millis(), body);
            }
            What::All(bodies) => request::publish_many(out, &self.topic, bodies),
            What::Message(message) => message.write(&self.topic, out),
        }
    }

    fn answer(self, answer: Result<(), ClientError>) {
        // The publisher may have stopped waiting.
        let _ = self.answer.send(answer);
    }
}

impl Producer {
    /// `address`: `host:port` of a node, for TCP.
    pub fn new(address: &str, options: Options) -> Self {
        Self(Arc::new(Owner { address: Arc::from(address), options, queue: Arc::default() }))
    }

    /// `host:port` of the node.
    pub fn address(&self) -> &str {
        &self.0.address
    }

    /// Publishes a message.
    ///
    /// # Errors
    ///
    /// The node refuses it, or there is no connection. If the connection ended meanwhile, the
    /// message may have been published.
    pub async fn publish(&self, topic: &TopicName, body: Bytes) -> Result<(), ClientError> {
        if body.is_empty() {
            return Err(ClientError::EmptyMessage);
        }
        self.send(topic, What::One(body)).await
    }

    /// Publishes a message that may have an ordering key, an id and a delay.
    ///
    /// # Errors
    ///
    /// As [`publish`](Self::publish), and [`ClientError::Options`] for a key or an id that a
    /// command cannot carry.
    pub async fn publish_message(
        &self,
        topic: &TopicName,
        message: Message,
    ) -> Result<(), ClientError> {
        message.check()?;
        self.send(topic, What::Message(Box::new(message))).await
    }

    /// Publishes a message with an id. A topic with the policy `once` stores one message for each
    /// id, whatever the bodies are. Other topics and a stock nsqd ignore the id.
    ///
    /// # Errors
    ///
    /// As [`publish`](Self::publish), and [`ClientError::Options`] for an id that a command cannot
    /// carry.
    pub async fn publish_with_id(
        &self,
        topic: &TopicName,
        id: &[u8],
        body: Bytes,
    ) -> Result<(), ClientError> {
        self.send_with_id(topic, b"id=", id, body).await
    }

    /// As [`publish_with_id`](Self::publish_with_id), with an id that counts only in place of the
    /// body. If the topic's policy has a pointer `id`, that decides what a repeat is.
    ///
    /// # Errors
    ///
    /// As [`publish_with_id`](Self::publish_with_id).
    pub async fn publish_with_default_id(
        &self,
        topic: &TopicName,
        id: &[u8],
        body: Bytes,
    ) -> Result<(), ClientError> {
        self.send_with_id(topic, b"default_id=", id, body).await
    }

    async fn send_with_id(
        &self,
        topic: &TopicName,
        prefix: &[u8],
        id: &[u8],
        body: Bytes,
    ) -> Result<(), ClientError> {
        if body.is_empty() {
            return Err(ClientError::EmptyMessage);
        }
        check_value("an id", id)?;
        self.send(topic, What::WithId { parameter: [prefix, id].concat(), body }).await
    }

    /// Publishes a message that consumers get after `delay`, in whole milliseconds.
    ///
    /// # Errors
    ///
    /// As [`publish`](Self::publish). By default nodes refuse more than an hour.
    pub async fn publish_deferred(
        &self,
        topic: &TopicName,
        delay: Duration,
        body: Bytes,
    ) -> Result<(), ClientError> {
        if body.is_empty() {
            return Err(ClientError::EmptyMessage);
        }
        self.send(topic, What::Deferred(delay, body)).await
    }

    /// Publishes messages together, all or none. By default nodes take up to 5 MiB at a time.
    ///
    /// # Errors
    ///
    /// As [`publish`](Self::publish).
    pub async fn publish_all(
        &self,
        topic: &TopicName,
        bodies: &[Bytes],
    ) -> Result<(), ClientError> {
        if bodies.iter().any(Bytes::is_empty) {
            return Err(ClientError::EmptyMessage);
        }
        if bodies.is_empty() {
            return Ok(());
        }
        self.send(topic, What::All(bodies.to_vec())).await
    }

    async fn send(&self, topic: &TopicName, what: What) -> Result<(), ClientError> {
        let (answer, answered) = oneshot::channel();
        let publish = Publish { topic: topic.clone(), what, answer };
        let queue = &self.0.queue;
        if !queue.add(publish) {
            let address = Arc::clone(&self.0.address);
            let options = self.0.options.clone();
            task::spawn(run(address, options, Task(Arc::clone(queue))));
        }
        answered.await.unwrap_or_else(|_| {
            Err(ClientError::unexpected(&self.0.address, "the runtime of its connection has ended"))
        })
    }
}

impl Queue {
    /// Adds a publish. Returns whether a task will take it. If not, the caller starts one.
    fn add(&self, publish: Publish) -> bool {
        let mut waiting = self.0.lock();
        waiting.publishes.push_back(publish);
        let waker = waiting.waker.take();
        let has_task = std::mem::replace(&mut waiting.has_task, true);
        drop(waiting);
        if let Some(waker) = waker {
            waker.wake();
        }
        has_task
    }

    /// Takes the next publish whose publisher still waits. Ready with `None`: no more will come.
    fn poll_next(&self, cx: &mut Context<'_>) -> Poll<Option<Publish>> {
        let mut waiting = self.0.lock();
        while let Some(publish) = waiting.publishes.pop_front() {
            if !publish.answer.is_closed() {
                return Poll::Ready(Some(publish));
            }
        }
        if waiting.is_over {
            return Poll::Ready(None);
        }
        waiting.waker = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Puts publishes back, in front of the others.
    fn put_back(&self, publishes: impl DoubleEndedIterator<Item = Publish>) {
        let mut waiting = self.0.lock();
        for publish in publishes.rev() {
            waiting.publishes.push_front(publish);
        }
    }

    fn fail_all(&self, error: &ClientError) {
        let publishes = std::mem::take(&mut self.0.lock().publishes);
        for publish in publishes {
            publish.answer(Err(error.clone()));
        }
    }
}

/// Lets the next publish start a task when this one ends, even if its runtime ends.
struct Task(Arc<Queue>);

impl Drop for Task {
    fn drop(&mut self) {
        let mut waiting = self.0.0.lock();
        waiting.has_task = false;
        waiting.publishes.clear();
    }
}

/// Connects whenever there is something to publish, until the producer is dropped.
async fn run(address: Arc<str>, options: Options, task: Task) {
    let Task(queue) = &task;
    let dialer = Dialer::new(options);
    let mut window = SENT_MAX;
    while let Some(first) = poll_fn(|cx| queue.poll_next(cx)).await {
        queue.put_back(std::iter::once(first));
        info!("({address}) connecting to nsqd");
        let connected = match &dialer {
            Ok(dialer) => dialer.connect(&address).await,
            Err(error) => Err(error.clone()),
        };
        match connected {
            Ok((wire, _)) => {
                let mut link = Link { wire, queue, sent: VecDeque::new(), window };
                let Err(error) = poll_fn(|cx| link.poll(cx)).await else { return };
                window = link.end(&error);
            }
            Err(error) => {
                error!("({address}) error connecting to nsqd - {}", error.cause());
                queue.fail_all(&error);
            }
        }
    }
}

/// A connection, and its unanswered publishes.
struct Link<'a> {
    wire: Wire,
    queue: &'a Queue,
    sent: VecDeque<Publish>,
    /// The most publishes under way.
    window: usize,
}

impl Link<'_> {
    /// Ready without an error: no more publishes will come.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ClientError>> {
        loop {
            let is_over = self.take_more(cx);
            if self.wire.poll_write(cx).is_ready() {
                match is_over {
                    Poll::Ready(true) if self.sent.is_empty() => return Poll::Ready(Ok(())),
                    Poll::Ready(false) if self.sent.len() < self.window => continue,
                    Poll::Ready(_) | Poll::Pending => {}
                }
            }
            ready!(self.wire.poll_read_in_time(cx))?;
            self.heed_answers()?;
        }
    }

    /// Moves waiting publishes to the output while it is not full. Pending: none is waiting. Ready
    /// with `true`: no more will come.
    fn take_more(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        while self.sent.len() < self.window && self.wire.output.len() < OUTPUT_BYTES_MAX {
            let Some(publish) = ready!(self.queue.poll_next(cx)) else { return Poll::Ready(true) };
            publish.write(&mut self.wire.output);
            self.sent.push_back(publish);
        }
        Poll::Ready(false)
    }

    fn heed_answers(&mut self) -> Result<(), ClientError> {
        while let Some(frame) = self.wire.frame()? {
            match frame {
                Frame::Response(_) => {
                    let Some(publish) = self.sent.pop_front() else {
                        let what = "unexpected response";
                        return Err(ClientError::unexpected(self.wire.address(), what));
                    };
                    publish.answer(Ok(()));
                    self.window = (self.window * 2).min(SENT_MAX);
                }
                Frame::Error(data) => {
                    return Err(ClientError::refused(self.wire.address(), &data));
                }
                Frame::Message(_) => {
                    let what = "expected a response, got a message";
                    return Err(ClientError::unexpected(self.wire.address(), what));
                }
            }
        }
        Ok(())
    }

    /// Answers the publishes that were under way when the connection ended. Returns how many may be
    /// under way on the next one.
    fn end(&mut self, error: &ClientError) -> usize {
        let mut sent = std::mem::take(&mut self.sent).into_iter();
        let Some(oldest) = sent.next() else { return self.window };
        let Some(code) = error.code() else {
            // One of them may have been the cause. The next ones go one by one, so that it cannot
            // spoil others.
            for one in std::iter::once(oldest).chain(sent) {
                one.answer(Err(error.clone()));
            }
            return 1;
        };
        // A node reads nothing after a command that it refuses.
        let topic = oldest.topic.clone();
        let is_about_message = ABOUT_MESSAGES.contains(&code);
        oldest.answer(Err(error.clone()));
        let (innocent, refused): (Vec<_>, Vec<_>) =
            sent.partition(|publish| is_about_message || publish.topic != topic);
        for publish in refused {
            publish.answer(Err(error.clone()));
        }
        self.queue.put_back(innocent.into_iter());
        self.window
    }
}
