//! The calendar of a run with `week`, and the rules Y1 to Y3 about what is left of earlier weeks.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use grapevine_replication::Chapter;

use super::Brokers;
use super::procedures::Procedure;
use crate::oracle::violation;
use crate::outcome::Violation;
use crate::rng::Draw;
use crate::world::nanos;

/// The settings of the nodes, in weeks. No process lives that long.
pub(crate) const RETENTION_WEEKS: u32 = 3;
pub(crate) const FORGET_WEEKS: u32 = 2;

/// Y2: a chapter is written for up to two weeks. Then it is retained, up to a week too long, and a
/// node with a replica may leave at the last moment.
pub(crate) const CHAPTER_WEEKS_MAX: u32 = 2 + RETENTION_WEEKS + 1 + FORGET_WEEKS;

pub(crate) const WEEKS_PER_MONTH: u32 = 4;

/// Y3: the weeks of the second month, counted from 0, and the first week of the twelfth.
const SECOND_MONTH: std::ops::Range<usize> = 4..9;
const TWELFTH_MONTH: usize = 47;

/// Y3: the load is random, so a week may need this many times as much as another.
const NOISE_MAX: f64 = 1.5;

/// What all nodes together have at the end of a week, by the name of each amount.
pub(crate) type Usage = BTreeMap<&'static str, u64>;

/// What has happened in the weeks so far.
#[derive(Debug)]
pub(crate) struct Year {
    week: Duration,
    /// The procedures of this week that have yet to begin.
    procedures: VecDeque<Procedure>,
    /// The topics that come and go, oldest first. They have a channel without consumers.
    tenants: VecDeque<u32>,
    /// The topic of each message, and when it was stored (ns of the run).
    messages: BTreeMap<u64, (u32, u64)>,
    /// When each chapter was first found on a disk (ns of the run).
    chapters: BTreeMap<Chapter, u64>,
    /// Bytes that replication streams have carried in this week.
    bytes_sent: u64,
    weeks: Vec<Usage>,
}

impl Year {
    pub(crate) const fn new(week: Duration) -> Self {
        Self {
            week,
            procedures: VecDeque::new(),
            tenants: VecDeque::new(),
            messages: BTreeMap::new(),
            chapters: BTreeMap::new(),
            bytes_sent: 0,
            weeks: Vec::new(),
        }
    }

    pub(crate) fn plan_procedures(&mut self, procedures: Vec<Procedure>) {
        self.procedures = procedures.into();
    }

    pub(crate) fn next_procedure(&mut self) -> Option<Procedure> {
        self.procedures.pop_front()
    }

    /// Adds a tenant's topic. Returns the one to delete, which has had no publisher for a week.
    pub(crate) fn add_tenant(&mut self, topic: u32) -> Option<u32> {
        self.tenants.push_back(topic);
        if self.tenants.len() > 2 { self.tenants.pop_front() } else { None }
    }

    /// The tenant's topic that gets messages.
    pub(crate) fn newest_tenant(&self) -> Option<u32> {
        self.tenants.back().copied()
    }

    pub(crate) fn stored(&mut self, numbers: &[u64], topic: u32, now: u64) {
        self.messages.extend(numbers.iter().map(|number| (*number, (topic, now))));
    }

    pub(crate) const fn sent(&mut self, bytes: usize) {
        self.bytes_sent += bytes as u64;
    }

    /// The messages of the topics that `is_selected` accepts.
    pub(crate) fn messages_of(&self, is_selected: impl Fn(u32) -> bool) -> Vec<u64> {
        let selected = self.messages.iter().filter(|(_, (topic, _))| is_selected(*topic));
        selected.map(|(number, _)| *number).collect()
    }

    /// Y1: the age of a message, if no disk may have it any more.
    pub(crate) fn excessive_age(&self, number: u64, now: u64) -> Option<Duration> {
        let (_, stored_at) = self.messages.get(&number)?;
        let age = Duration::from_nanos(now - stored_at);
        let retention = self.week * RETENTION_WEEKS;
        (age > retention + retention / 4).then_some(age)
    }

    /// Y2: notes that a disk has a chapter. Returns the weeks since any disk first had it.
    pub(crate) fn note_chapter(&mut self, chapter: &Chapter, now: u64) -> u64 {
        let found_at = *self.chapters.entry(chapter.clone()).or_insert(now);
        (now - found_at) / nanos(self.week)
    }

    /// Y3: notes the usage of a week. From the twelfth month on, it is compared with the second.
    pub(crate) fn end_week(&mut self, mut usage: Usage) -> Result<(), Violation> {
        usage.insert("bytes-sent", std::mem::take(&mut self.bytes_sent));
        self.weeks.push(usage);
        let last_month = self.weeks.len().saturating_sub(SECOND_MONTH.len());
        if last_month < TWELFTH_MONTH {
            return Ok(());
        }
        for &name in self.weeks[0].keys() {
            let amount = |week: &Usage| week.get(name).copied().unwrap_or(0);
            // What leaks is there in every week, and what is due to chance is not.
            let then = self.weeks[SECOND_MONTH].iter().map(amount).max().unwrap_or(0);
            let now = self.weeks[last_month..].iter().map(amount).min().unwrap_or(0);
            if now as f64 > then as f64 * NOISE_MAX {
                let what = format!("{name}={now} in-second-month={then}");
                return Err(violation("Y3", "nothing-grows", 0, what));
            }
        }
        Ok(())
    }
}

impl Brokers {
    /// The topic of a publish of the random load.
    pub(crate) fn topic_of_publish(&self, draw: Draw) -> u32 {
        let tenant = self.year.as_ref().and_then(Year::newest_tenant);
        let topic = draw.pick(1, self.topics as usize + usize::from(tenant.is_some())) as u32;
        tenant.filter(|_| topic == self.topics).unwrap_or(topic)
    }
}
