//! Moves the messages of one topic from the nodes to the files.

use std::time::Duration;

use grapevine_client::{Consumer, Delivery};
use grapevine_net::task;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep_until, timeout};

use super::archive::Archive;
use super::folders::FileError;
use super::rotation::Now;
use crate::command_line::give_back;

/// Time to requeue messages that could not be written.
const GIVE_BACK_WAIT: Duration = Duration::from_secs(1);

/// Maximum number of messages that are written together.
const BATCH_MAX: usize = 10_000;

/// A channel with `in_order` sends the next message of a key only after the answer to the last one.
/// So a message waits no longer than this for its sync.
const SYNC_WAIT_MAX: Duration = Duration::from_secs(1);

/// The same for a message that its node has held back until the last sync. Those of other keys
/// arrive within this time.
const HELD_BACK_SYNC_WAIT: Duration = Duration::from_millis(2);

/// The signals that the tool has received, for all topics.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Signals {
    /// Number of SIGHUPs. Each closes the open files.
    pub(super) hangups: u64,
    /// Whether the tool is stopping, so that nodes must send no more.
    pub(super) is_stopping: bool,
}

/// Writes a topic's messages, and finishes those that are on the device.
pub(super) struct Topic {
    consumer: Consumer,
    signals: watch::Receiver<Signals>,
    sync_interval: Duration,
    /// When the waiting messages must be synced.
    sync_at: Option<Instant>,
    /// When the last sync began, in nanoseconds since 1970.
    synced_at: i64,
    /// `None` only while a thread for blocking work has it.
    writer: Option<Box<Writer>>,
}

/// The files, with the messages that are not on the device yet.
struct Writer {
    archive: Archive,
    waiting: Vec<Delivery>,
    /// Number of waiting messages that are written.
    written: usize,
}

/// What to do with the files.
#[derive(Clone, Copy)]
enum Work {
    /// Write the new messages, and sync them if `sync` is set.
    Write { sync: bool },
    /// Sync, and rotate without messages.
    Tick,
    /// Sync, and close the open file.
    End,
}

impl Topic {
    pub(super) fn new(
        consumer: Consumer,
        archive: Archive,
        signals: watch::Receiver<Signals>,
        sync_interval: Duration,
    ) -> Self {
        let writer = Writer { archive, waiting: Vec::new(), written: 0 };
        let writer = Some(Box::new(writer));
        Self { consumer, signals, sync_interval, sync_at: None, synced_at: 0, writer }
    }

    /// Runs until the consumer has ended.
    ///
    /// # Errors
    ///
    /// A file cannot be written. Its messages are requeued.
    pub(super) async fn run(mut self) -> Result<(), FileError> {
        let result = self.write_all().await;
        if result.is_err() {
            self.give_back().await;
        }
        result
    }

    async fn write_all(&mut self) -> Result<(), FileError> {
        let mut ticks = interval_at(Instant::now() + self.sync_interval, self.sync_interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut hangups = self.signals.borrow().hangups;
        let mut is_stopping = false;
        loop {
            let waiting = &mut self.writer.as_mut().expect("no work is under way").waiting;
            let sync_at = self.sync_at.unwrap_or_else(Instant::now);
            tokio::select! {
                taken = self.consumer.next_batch(waiting, BATCH_MAX) => {
                    if taken == 0 {
                        return self.work(Work::End).await;
                    }
                    self.plan_sync();
                    let sync = is_stopping || self.consumer.is_starved();
                    self.work(Work::Write { sync }).await?;
                }
                () = sleep_until(sync_at), if self.sync_at.is_some() => {
                    self.work(Work::Write { sync: true }).await?;
                }
                _ = ticks.tick() => self.work(Work::Tick).await?,
                Ok(()) = self.signals.changed() => {
                    let signals = *self.signals.borrow_and_update();
                    if signals.hangups > hangups {
                        hangups = signals.hangups;
                        self.work(Work::End).await?;
                    }
                    if signals.is_stopping {
                        is_stopping = true;
                        self.consumer.stopper().stop();
                        // The nodes wait for the answers to these messages.
                        self.work(Work::Write { sync: true }).await?;
                    }
                }
            }
        }
    }

    /// Sets the time of the next sync, after messages have arrived. Syncing each message that
    /// comes on its own would make `-gzip` useless.
    fn plan_sync(&mut self) {
        let writer = self.writer.as_ref().expect("no work is under way");
        let was_held_back =
            writer.waiting.first().is_some_and(|it| it.timestamp() < self.synced_at);
        let wait = if was_held_back { HELD_BACK_SYNC_WAIT } else { SYNC_WAIT_MAX };
        self.sync_at.get_or_insert_with(|| Instant::now() + wait);
    }

    /// Works on the files in another thread, so that a slow disk does not delay the connections.
    /// Then finishes the messages that are on the device.
    async fn work(&mut self, work: Work) -> Result<(), FileError> {
        let mut writer = self.writer.take().expect("no work is under way");
        let began_at = grapevine_clock::wall_ns();
        let done = task::blocking(move || {
            let result = writer.work(work, &Now::read());
            (writer, result)
        });
        let (writer, result) = match done.await {
            Ok(done) => done,
            Err(panic) => std::panic::resume_unwind(panic.into_panic()),
        };
        let writer = self.writer.insert(writer);
        match result? {
            WriteState::Buffered => return Ok(()),
            WriteState::Durable => {
                for delivery in writer.waiting.drain(..) {
                    delivery.finish();
                }
            }
            WriteState::Lost => {
                for delivery in writer.waiting.drain(..) {
                    give_back(delivery);
                }
            }
        }
        writer.written = 0;
        self.sync_at = None;
        self.synced_at = began_at;
        Ok(())
    }

    /// Requeues messages that could not be written, at once.
    async fn give_back(mut self) {
        if let Some(writer) = self.writer.take() {
            for delivery in writer.waiting {
                give_back(delivery);
            }
        }
        self.consumer.stopper().stop();
        let rest = async {
            while let Some(delivery) = self.consumer.next().await {
                give_back(delivery);
            }
        };
        let _ = timeout(GIVE_BACK_WAIT, rest).await;
    }
}

/// The state of the messages that wait to be finished.
enum WriteState {
    /// Perhaps not on the device.
    Buffered,
    /// On the device.
    Durable,
    /// Lost with a file that was deleted.
    Lost,
}

impl Writer {
    fn work(&mut self, work: Work, now: &Now) -> Result<WriteState, FileError> {
        let new = self.waiting[self.written..].iter().map(|delivery| &delivery.body()[..]);
        let has_closed = self.archive.add(new, now)?;
        self.written = self.waiting.len();
        match work {
            Work::Write { sync } if !sync && !has_closed => return Ok(WriteState::Buffered),
            Work::Write { .. } => {}
            Work::Tick => self.archive.tick(now)?,
            Work::End => self.archive.close()?,
        }
        Ok(if self.archive.sync()? { WriteState::Durable } else { WriteState::Lost })
    }
}
