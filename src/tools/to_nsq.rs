//! `to_nsq`: publishes standard input to a topic.

use std::collections::BTreeSet;
use std::io;
use std::pin::pin;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use clap::Parser;
use grapevine_client::{ClientError, Producer};
use grapevine_config::values::integer;
use grapevine_net::task::Tasks;
use grapevine_protocol::TopicName;
use memchr::memchr;
use tokio::sync::mpsc;

use super::client_flags::ClientFlags;
use super::command_line::{self, Started, client_option, fail, log, user_agent};

const NAME: &str = "to_nsq";
/// Maximum size of a record. By default, a node takes 1 MiB.
const RECORD_BYTES_MAX: usize = 256 * 1024 * 1024;
/// A batch takes no more records once it has this many bytes.
const BATCH_BYTES_MAX: usize = 128 * 1024;
/// Size of a read from standard input, and maximum number of reads that wait.
const CHUNK_BYTES: usize = 64 * 1024;
const CHUNKS_MAX: usize = 4;
/// Time to wait for the nodes' answers after a signal.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Parser)]
#[command(name = NAME)]
pub struct ToNsqFlags {
    /// NSQ topic to publish to
    #[arg(long, value_name = "string", default_value = "")]
    topic: String,
    /// character to split input from stdin
    #[arg(long, value_name = "string", default_value = "\n")]
    delimiter: String,
    /// Throttle messages to n/second. 0 to disable
    #[arg(long, value_name = "int", default_value = "0", value_parser = integer)]
    rate: i64,
    /// destination nsqd TCP address (may be given multiple times)
    #[arg(long = "nsqd-tcp-address")]
    nsqd_tcp_addresses: Vec<String>,
    /// option to passthrough to nsq.Producer (may be given multiple times)
    #[arg(long = "producer-opt")]
    #[arg(value_parser = client_option)]
    producer_options: Vec<String>,
    #[command(flatten)]
    client: ClientFlags,
}

impl ToNsqFlags {
    /// The topic, and the nodes that get the records.
    fn destination(&mut self) -> Result<(TopicName, Vec<Producer>), String> {
        if self.topic.is_empty() {
            return Err("--topic required".to_owned());
        }
        if self.delimiter.len() != 1 {
            return Err("--delimiter must be a single byte".to_owned());
        }
        if self.nsqd_tcp_addresses.is_empty() {
            return Err("--nsqd-tcp-address required".to_owned());
        }
        let topic = TopicName::new(&self.topic);
        let topic = topic.map_err(|error| format!("--topic is invalid: {error}"))?;
        self.client.check()?;
        let mut options = self.client.options("producer-opt", &self.producer_options)?;
        options.user_agent = user_agent(NAME);
        let addresses: BTreeSet<&String> = self.nsqd_tcp_addresses.iter().collect();
        let nodes = addresses.into_iter().map(|address| Producer::new(address, options.clone()));
        Ok((topic, nodes.collect()))
    }
}

/// Runs `to_nsq`. Flags that do not fit together end it with 1, not with 2.
pub fn main(mut flags: ToNsqFlags, _: &[String]) -> Started {
    let (topic, nodes) = match flags.destination() {
        Ok(destination) => destination,
        Err(why) => return Ok(fail(&why)),
    };
    if flags.rate > 0 {
        log(&format!("Throttling messages rate to max:{}/second", flags.rate));
    }
    Ok(command_line::run_or_fail(publish_input(&flags, &topic, &nodes)))
}

/// Publishes standard input until its end or a signal.
async fn publish_input(
    flags: &ToNsqFlags,
    topic: &TopicName,
    nodes: &[Producer],
) -> Result<(), String> {
    let delimiter = flags.delimiter.bytes().next().unwrap_or(b'\n');
    let mut input = Input::open(delimiter, flags.rate);
    let mut stopped = pin!(command_line::stopped());
    loop {
        let batch = tokio::select! {
            batch = input.next() => batch.map_err(|error| format!("standard input: {error}"))?,
            () = &mut stopped => return Ok(()),
        };
        if batch.is_empty() {
            return Ok(());
        }
        let mut publishing = pin!(publish_to_all(nodes, topic, &batch));
        tokio::select! {
            done = &mut publishing => done.map_err(|error| error.to_string())?,
            () = &mut stopped => {
                return match tokio::time::timeout(STOP_TIMEOUT, publishing).await {
                    Ok(done) => done.map_err(|error| error.to_string()),
                    Err(_) => Err(format!(
                        "stopped; whether the last {} records have arrived is not known",
                        batch.len()
                    )),
                };
            }
        }
    }
}

/// Publishes records to all nodes at the same time.
async fn publish_to_all(
    nodes: &[Producer],
    topic: &TopicName,
    records: &[Bytes],
) -> Result<(), ClientError> {
    if let [node] = nodes {
        return publish(node, topic, records).await;
    }
    let mut publishing = Tasks::default();
    for node in nodes {
        let node = node.clone();
        let topic = topic.clone();
        let records = records.to_vec();
        publishing.spawn(async move { publish(&node, &topic, &records).await });
    }
    publishing.join_all().await.into_iter().collect()
}

/// Publishes records to one node, up to the first that it refuses.
///
/// A node takes all records of a batch or none. If a batch is too large, the next is half as long.
async fn publish(node: &Producer, topic: &TopicName, records: &[Bytes]) -> Result<(), ClientError> {
    let mut left = records;
    let mut count = records.len();
    while !left.is_empty() {
        let (part, after) = left.split_at(count.min(left.len()));
        let published = match part {
            [record] => node.publish(topic, record.clone()).await,
            _ => node.publish_all(topic, part).await,
        };
        match published {
            Ok(()) => left = after,
            Err(error) if part.len() > 1 && is_about_size(&error) => count = part.len() / 2,
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Whether a record, or the whole batch, is too long for the node.
fn is_about_size(error: &ClientError) -> bool {
    // A bounded queue may have capacity for a smaller batch.
    matches!(error.code(), Some("E_BAD_MESSAGE" | "E_BAD_BODY"))
        || error.code() == Some("E_MPUB_FAILED") && error.to_string().ends_with(" is full")
}

/// Splits the input into records.
#[derive(Debug)]
struct Records {
    delimiter: u8,
    /// Input without the records that were taken from it.
    unread: BytesMut,
    /// Length of the part of `unread` that was searched and has no delimiter.
    searched: usize,
    is_at_end: bool,
}

impl Records {
    fn new(delimiter: u8) -> Self {
        Self { delimiter, unread: BytesMut::new(), searched: 0, is_at_end: false }
    }

    /// # Errors
    ///
    /// A record is longer than [`RECORD_BYTES_MAX`].
    fn add(&mut self, chunk: &[u8]) -> io::Result<()> {
        if self.unread.len() > RECORD_BYTES_MAX {
            let what = format!("no delimiter within {RECORD_BYTES_MAX} bytes");
            return Err(io::Error::other(what));
        }
        self.unread.extend_from_slice(chunk);
        Ok(())
    }

    /// Marks the end of the input. The rest is a record, too.
    const fn end(&mut self) {
        self.is_at_end = true;
    }

    /// The next batch, with at most `count` records.
    fn batch(&mut self, count: usize) -> Vec<Bytes> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while batch.len() < count && bytes < BATCH_BYTES_MAX {
            let Some(record) = self.next() else { break };
            bytes += record.len() + 4;
            batch.push(record);
        }
        batch
    }

    /// The next whole record that is not empty.
    fn next(&mut self) -> Option<Bytes> {
        loop {
            let found = memchr(self.delimiter, &self.unread[self.searched..]);
            let len = match found {
                Some(at) => self.searched + at,
                None if self.is_at_end => self.unread.len(),
                None => {
                    self.searched = self.unread.len();
                    return None;
                }
            };
            let record = self.unread.split_to(len);
            self.searched = 0;
            if found.is_some() {
                let _delimiter = self.unread.split_to(1);
            }
            if !record.is_empty() {
                return Some(record.freeze());
            }
            found?;
        }
    }
}

/// Limits the number of records per second.
#[derive(Debug)]
struct Pace {
    interval: Duration,
    /// When the next record may be published.
    next: Instant,
}

impl Pace {
    /// Maximum of unused time that later records may use.
    const UNUSED_MAX: Duration = Duration::from_secs(1);

    /// `None` if there is no limit.
    fn new(rate: i64, now: Instant) -> Option<Self> {
        let rate = u64::try_from(rate).ok().filter(|rate| *rate > 0)?;
        let interval = Duration::from_nanos((1_000_000_000 / rate).max(1));
        Some(Self { interval, next: now })
    }

    /// Number of records that may be published now.
    fn allowed(&mut self, now: Instant) -> usize {
        if self.next > now {
            return 0;
        }
        let unused = now.duration_since(self.next).min(Self::UNUSED_MAX);
        self.next = now - unused;
        let more = unused.as_nanos() / self.interval.as_nanos();
        usize::try_from(more).unwrap_or(usize::MAX).saturating_add(1)
    }

    fn used(&mut self, records: usize) {
        self.next += self.interval * u32::try_from(records).unwrap_or(u32::MAX);
    }
}

/// Standard input as records, in batches.
#[derive(Debug)]
struct Input {
    chunks: mpsc::Receiver<io::Result<Vec<u8>>>,
    records: Records,
    pace: Option<Pace>,
}

impl Input {
    fn open(delimiter: u8, rate: i64) -> Self {
        let (sender, chunks) = mpsc::channel(CHUNKS_MAX);
        // A thread, not a task: a read that never returns must not delay the end of the program.
        std::thread::spawn(move || read(io::stdin().lock(), &sender));
        let pace = Pace::new(rate, Instant::now());
        Self { chunks, records: Records::new(delimiter), pace }
    }

    /// Waits for the next batch. An empty one means the end of the input.
    async fn next(&mut self) -> io::Result<Vec<Bytes>> {
        loop {
            let mut allowed = usize::MAX;
            if let Some(pace) = &mut self.pace {
                tokio::time::sleep_until(pace.next.into()).await;
                allowed = pace.allowed(Instant::now());
            }
            let batch = self.records.batch(allowed);
            if !batch.is_empty() || self.records.is_at_end {
                if let Some(pace) = &mut self.pace {
                    pace.used(batch.len());
                }
                return Ok(batch);
            }
            match self.chunks.recv().await {
                Some(chunk) => self.records.add(&chunk?)?,
                None => self.records.end(),
            }
            while let Ok(chunk) = self.chunks.try_recv() {
                self.records.add(&chunk?)?;
            }
        }
    }
}

/// Reads chunks and sends them to `to`, until the end or an error.
fn read(mut from: impl io::Read, to: &mpsc::Sender<io::Result<Vec<u8>>>) {
    loop {
        let mut chunk = vec![0; CHUNK_BYTES];
        let read = match from.read(&mut chunk) {
            Ok(0) => return,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Ok(len) => {
                chunk.truncate(len);
                Ok(chunk)
            }
            Err(error) => Err(error),
        };
        let is_last = read.is_err();
        if to.blocking_send(read).is_err() || is_last {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEC: Duration = Duration::from_secs(1);

    /// The records of an input that comes in these chunks.
    fn records(chunks: &[&str]) -> Vec<String> {
        let mut records = Records::new(b'\n');
        let mut found = Vec::new();
        for chunk in chunks {
            records.add(chunk.as_bytes()).unwrap();
            found.extend(std::iter::from_fn(|| records.next()));
        }
        records.end();
        found.extend(std::iter::from_fn(|| records.next()));
        found.iter().map(|record| String::from_utf8_lossy(record).into_owned()).collect()
    }

    #[test]
    fn records_are_whole_however_they_come() {
        assert_eq!(records(&["one\ntw", "", "o\n", "\n\n th", "ree\r", "\nlast"]), {
            ["one", "two", " three\r", "last"]
        });
        assert_eq!(records(&["one\n"]), ["one"]);
        assert_eq!(records(&["\n\n", "\n"]), [""; 0]);
        assert_eq!(records(&[]), [""; 0]);
    }

    #[test]
    fn a_batch_is_bounded_by_count_and_size() {
        let mut records = Records::new(b';');
        records.add("x;".repeat(10).as_bytes()).unwrap();
        records.add(format!("{0};{0};y;", "x".repeat(BATCH_BYTES_MAX - 20)).as_bytes()).unwrap();
        let lengths: Vec<_> =
            [3, 100, 100, 100].map(|count| records.batch(count).len()).into_iter().collect();
        assert_eq!(lengths, [3, 8, 2, 0]);
    }

    #[test]
    fn a_rate_holds_on_average_and_for_a_second() {
        let start = Instant::now();
        assert!(Pace::new(0, start).is_none() && Pace::new(-1, start).is_none());
        let mut pace = Pace::new(20, start).unwrap();
        assert_eq!(pace.allowed(start), 1);
        pace.used(1);
        assert_eq!(pace.allowed(start), 0);
        assert_eq!(pace.allowed(start + SEC / 20), 1);
        assert_eq!(pace.allowed(start + SEC / 2), 10);
        assert_eq!(pace.allowed(start + SEC * 100), 21, "a second's worth, and the next one");
        pace.used(21);
        assert_eq!(pace.allowed(start + SEC * 100), 0);
    }
}
