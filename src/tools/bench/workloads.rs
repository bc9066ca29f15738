//! The kinds of load, and the metrics of each.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::ValueEnum;
use grapevine_client::Connection;
use grapevine_protocol::{ChannelName, TopicName};
use hdrhistogram::Histogram;
use serde::Serialize;
use tokio::time::timeout;

use super::flags::BenchFlags;
use super::http::Publisher;
use super::load::{self, Load, PublishMode, Tally};
use super::process::Usage;
use super::results::Metric;
use super::{Broken, Halt, Target, echo, latency};

/// Timeout for consuming a backlog.
const CONSUMED_MAX: Duration = Duration::from_secs(120);

/// Number of PUBs sent before their answers are read, in workloads that pipeline.
pub(super) const PIPELINED: u64 = 100;

/// A kind of work. The order is that of the table.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Workload {
    /// MPUBs into one channel, which is then consumed.
    Batches,
    /// As `Batches`, with many channels.
    FanOut,
    /// PUBs, each after the answer to the one before.
    Single,
    /// PUBs, many of them without an answer yet.
    Pipelined,
    /// `POST /pub` on connections that are kept alive, each after the answer to the one before.
    Http,
    /// PUBs at a fixed rate, consumed as they come. Then the same through a bare echo.
    Latency,
    /// Many topics: makes them, leaves them idle, then publishes to all.
    Topics,
    /// Many connections: opens them, then publishes from all.
    Connections,
}

impl Workload {
    /// The name in `-only` and in the JSON.
    pub(super) fn name(self) -> String {
        self.to_possible_value().expect("no workload is skipped").get_name().to_owned()
    }
}

/// Runs a workload once and removes its topics.
pub(super) async fn run(
    workload: Workload,
    flags: &BenchFlags,
    target: &Target,
    halt: &Halt,
) -> Result<Vec<(Metric, f64)>, Broken> {
    let mut work = Work { flags, target, halt, metrics: Vec::new() };
    match workload {
        Workload::Batches => work.queue(1).await?,
        Workload::FanOut => work.queue(flags.channels).await?,
        Workload::Single => work.publish_singly(1).await?,
        Workload::Pipelined => work.publish_singly(PIPELINED).await?,
        Workload::Http => work.publish_over_http().await?,
        Workload::Latency => work.latency().await?,
        Workload::Topics => work.topics().await?,
        Workload::Connections => work.connections().await?,
    }
    target.remove_topics().await?;
    Ok(work.metrics)
}

struct Work<'a> {
    flags: &'a BenchFlags,
    target: &'a Target,
    halt: &'a Halt,
    metrics: Vec<(Metric, f64)>,
}

impl Work<'_> {
    /// Publishes a backlog, then consumes it from all channels.
    async fn queue(&mut self, channels: u64) -> Result<(), Broken> {
        let channels = names(channels);
        let topic = self.target.make_topic(&channels).await?;
        let before = self.target.usage();
        let each = u64::try_from(channels.len()).unwrap_or(u64::MAX);
        let wanted = self.flags.messages.div_ceil(each);
        let mode = PublishMode::AtOnce(self.flags.batch);
        let published = self.publish(std::slice::from_ref(&topic), mode, wanted).await?;
        self.note_memory(before.as_ref(), published);

        let tally = Tally::new(published * each);
        let clients = self.flags.clients.next_multiple_of(each);
        let max_in_flight = usize::try_from(self.flags.max_in_flight).unwrap_or(usize::MAX);
        let consume = async move |index: u64, connection: &mut Connection, tally: &Tally| {
            let index = usize::try_from(index).unwrap_or_default() % channels.len();
            connection.subscribe(&topic, &channels[index]).await?;
            connection.note_ready(max_in_flight);
            load::consume(connection, tally, |_| {}).await
        };
        let start = |tally: &_| load::on_threads(self.target, clients, tally, consume);
        let spent = self.spend(&tally, CONSUMED_MAX, start).await?;
        if tally.count() < published * each {
            let count = tally.count();
            let wanted = published * each;
            let what = format!("{count} of {wanted} messages have come after {CONSUMED_MAX:?}");
            return Err(self.target.unfit(what));
        }
        self.note(Metric::ConsumeRate, spent.rate());
        self.note_cpu(Metric::ConsumeCpu, &spent);
        Ok(())
    }

    async fn publish_singly(&mut self, pipelined: u64) -> Result<(), Broken> {
        let topic = self.target.make_topic(&names(1)).await?;
        self.publish(&[topic], PublishMode::OneByOne(pipelined), self.flags.messages)
            .await
            .map(drop)
    }

    async fn publish_over_http(&mut self) -> Result<(), Broken> {
        let topic = self.target.make_topic(&names(1)).await?;
        let publisher = Publisher::open(self.flags, self.target, &topic, self.body()).await?;
        let publisher = Arc::new(publisher);
        let connections = self.flags.http_connections;
        let start = |tally: &Arc<Tally>| {
            let mut load = Load::new();
            for _ in 0..connections {
                let publisher = Arc::clone(&publisher);
                let tally = Arc::clone(tally);
                load.spawn(async move { publisher.publish(&tally).await });
            }
            load
        };
        self.publish_with(self.flags.messages, start).await.map(drop)
    }

    async fn latency(&mut self) -> Result<(), Broken> {
        let [channel] = <[_; 1]>::try_from(names(1)).expect("one name");
        let topic = self.target.make_topic(std::slice::from_ref(&channel)).await?;
        let ages = latency::measure(self.flags, self.target, self.halt, topic, channel).await?;
        let quantiles =
            [(Metric::P50, 0.5), (Metric::P99, 0.99), (Metric::P999, 0.999), (Metric::Max, 1.0)];
        self.note_quantiles(&ages, &quantiles);

        let ages = echo::measure(self.flags, self.target, self.halt).await?;
        let quantiles =
            [(Metric::EchoP50, 0.5), (Metric::EchoP99, 0.99), (Metric::EchoP999, 0.999)];
        self.note_quantiles(&ages, &quantiles);
        Ok(())
    }

    async fn topics(&mut self) -> Result<(), Broken> {
        let count = self.flags.topics;
        let before = self.target.usage();
        let started = Instant::now();
        let mut topics = Vec::new();
        let channels = names(1);
        for _ in 0..count {
            self.halt.check()?;
            topics.push(self.target.make_topic(&channels).await?);
        }
        self.note(Metric::Make, started.elapsed().as_secs_f64() * 1e3 / count as f64);
        self.note_memory(before.as_ref(), count);

        let before = self.target.usage();
        let started = Instant::now();
        let _ = timeout(self.flags.duration, self.halt.called()).await;
        if let Some((before, after)) = before.zip(self.target.usage()) {
            let share = after.cpu_since(&before).as_secs_f64() / started.elapsed().as_secs_f64();
            self.note(Metric::IdleCpu, share * 100.0);
        }
        let mode = PublishMode::OneByOne(PIPELINED);
        self.publish(&topics, mode, self.flags.messages).await.map(drop)
    }

    /// All connections publish at the same time, one message each. They share a thread, because
    /// there are too many for one each.
    async fn connections(&mut self) -> Result<(), Broken> {
        let topic = self.target.make_topic(&names(1)).await?;
        let before = self.target.usage();
        let mut open = Vec::new();
        for _ in 0..self.flags.connections {
            self.halt.check()?;
            let target = self.target;
            open.push(Connection::open(&target.tcp_address, &target.options).await?);
        }
        self.note_memory(before.as_ref(), self.flags.connections);

        let topics = Arc::new([topic]);
        let body = self.body();
        let start = |tally: &Arc<Tally>| {
            let mut load = Load::new();
            for mut connection in open {
                let topics = topics.clone();
                let body = body.clone();
                let tally = Arc::clone(tally);
                load.spawn(async move {
                    let mode = PublishMode::OneByOne(1);
                    Ok(load::publish(&mut connection, &*topics, mode, &body, &tally).await?)
                });
            }
            load
        };
        self.publish_with(self.flags.messages, start).await.map(drop)
    }

    fn body(&self) -> Bytes {
        vec![b'x'; usize::try_from(self.flags.size).unwrap_or_default()].into()
    }

    /// Publishes on `-clients` connections. Returns the number of messages.
    async fn publish(
        &mut self,
        topics: &[TopicName],
        mode: PublishMode,
        wanted: u64,
    ) -> Result<u64, Broken> {
        let topics: Arc<[_]> = topics.into();
        let body = self.body();
        let publish = async move |_: u64, connection: &mut Connection, tally: &Tally| {
            load::publish(connection, &topics, mode, &body, tally).await
        };
        let target = self.target;
        let clients = self.flags.clients;
        self.publish_with(wanted, |tally| load::on_threads(target, clients, tally, publish)).await
    }

    async fn publish_with(
        &mut self,
        wanted: u64,
        start: impl FnOnce(&Arc<Tally>) -> Load,
    ) -> Result<u64, Broken> {
        let tally = Tally::new(wanted);
        let spent = self.spend(&tally, self.flags.duration, start).await?;
        if spent.messages == 0 {
            return Err(self.target.unfit("no message was taken; want a longer -duration"));
        }
        self.note(Metric::PublishRate, spent.rate());
        self.note(Metric::PublishCount, spent.messages as f64);
        self.note_cpu(Metric::PublishCpu, &spent);
        Ok(spent.messages)
    }

    /// Runs a load and measures its time and CPU time.
    async fn spend(
        &self,
        tally: &Arc<Tally>,
        time: Duration,
        start: impl FnOnce(&Arc<Tally>) -> Load,
    ) -> Result<Cost, Broken> {
        let before = self.target.usage();
        let started = Instant::now();
        load::finish(start(tally), tally, time, self.target, self.halt).await?;
        let time = started.elapsed();
        let after = self.target.wait_until_quiet(self.halt).await?;
        let cpu = before.zip(after).map(|(before, after)| after.cpu_since(&before));
        Ok(Cost { messages: tally.count(), time, cpu })
    }

    fn note(&mut self, metric: Metric, value: f64) {
        self.metrics.push((metric, value));
    }

    fn note_quantiles(&mut self, ages: &Histogram<u64>, quantiles: &[(Metric, f64)]) {
        for &(metric, quantile) in quantiles {
            self.note(metric, ages.value_at_quantile(quantile) as f64 / 1e3);
        }
    }

    fn note_cpu(&mut self, metric: Metric, spent: &Cost) {
        if let Some(cpu) = spent.cpu {
            self.note(metric, cpu.as_secs_f64() * 1e6 / spent.messages as f64);
        }
    }

    /// Notes how much the process has grown for each of `count` items.
    fn note_memory(&mut self, before: Option<&Usage>, count: u64) {
        if let Some((before, after)) = before.zip(self.target.usage()) {
            self.note(Metric::Memory, after.growth_since(before) as f64 / count as f64);
        }
    }
}

/// The cost of a load.
struct Cost {
    messages: u64,
    time: Duration,
    /// CPU time of the server.
    cpu: Option<Duration>,
}

impl Cost {
    fn rate(&self) -> f64 {
        self.messages as f64 / self.time.as_secs_f64()
    }
}

fn names(count: u64) -> Vec<ChannelName> {
    let name = |index| ChannelName::new(format!("channel{index}")).expect("a short name");
    (0..count).map(name).collect()
}
