//! The scrub: reads all replicas in the background, so that damage is repaired before the other
//! replica fails too.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use grapevine_hooks::mutant;
use grapevine_protocol::{Moment, TopicName};
use grapevine_replication::{Chapter, ChapterState, Input};
use grapevine_storage::{Disk as _, Position, SmallFile, read_chapter_state};
use parking_lot::Mutex;
use tracing::{debug, warn};

use crate::places::Place;
use crate::{Executor, Host};

/// Time between two calls of [`Executor::scrub`].
pub const SCRUB_PERIOD: Duration = Duration::from_secs(1);

/// Most bytes that are read before the log is locked again.
const STEP_BYTES_MAX: u64 = 1 << 20;

/// What a step and a chapter cost at least, in bytes. Opening many small files is work too.
const STEP_COST_MIN: u64 = 32 * 1024;
const CHAPTER_COST: u64 = 256 * 1024;

/// A pass saves its place after this many periods. Over a large disk it takes days, and would never
/// get to the last chapters if each restart began it anew.
const SAVE_PERIODS: u32 = 60;

/// What the scrub has done since the start of the process.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct ScrubMetrics {
    /// Bytes that were checked.
    pub bytes: u64,
    /// Complete passes over all replicas.
    pub passes: u64,
}

/// Where the scrub goes on.
#[derive(Debug, Default)]
pub(crate) struct Scrubber {
    /// Locked during a call of [`Executor::scrub`].
    progress: Mutex<Progress>,
    /// The chapters that the replicator waits for.
    wanted: Mutex<VecDeque<Chapter>>,
    metrics: Mutex<ScrubMetrics>,
}

#[derive(Debug, Default)]
struct Progress {
    /// The place of the regular pass; `None` between two passes.
    regular: Option<(Chapter, Position)>,
    pass_began: Option<Moment>,
    /// The place in a chapter that the replicator waits for.
    urgent: Option<(Chapter, Position)>,
    /// Bytes that the last call has read beyond its share.
    debt: u64,
    /// The periods since this pass began or saved its place.
    unsaved_periods: u32,
    /// Whether a file has a place in this pass.
    is_saved: bool,
}

impl Scrubber {
    pub(crate) fn verify(&self, chapter: Chapter) {
        self.wanted.lock().push_back(chapter);
    }

    pub(crate) fn metrics(&self) -> ScrubMetrics {
        *self.metrics.lock()
    }
}

impl<H: Host> Executor<'_, H> {
    /// Does one second's work of the scrub. It may run beside any output.
    pub fn scrub(self) {
        let scrubber = self.state().scrubber();
        let config = self.state().config();
        let progress = &mut *scrubber.progress.lock();
        // That is part of a repair, which ends when the surplus replica is dropped.
        let mut spent = 0;
        while spent < config.repair_rate {
            let next = || Some((scrubber.wanted.lock().pop_front()?, Position::default()));
            let Some((chapter, from)) = progress.urgent.take().or_else(next) else { break };
            match self.scrub_step(&chapter, from, &mut spent) {
                Some(next) => progress.urgent = Some((chapter, next)),
                None => self.submit(Input::Verified(&chapter)),
            }
        }
        mutant!(SkipsScrub, return);
        let now = self.host().now().mono;
        if progress.regular.is_none()
            && progress.pass_began.is_none_or(|it| now.since(it) >= config.scrub_interval)
        {
            let saved = if progress.pass_began.is_none() { self.saved_scrub_place() } else { None };
            progress.is_saved = saved.is_some();
            let first = saved.or_else(|| self.host().replicator().chapter_after(None));
            progress.regular = first.map(|it| (it, Position::default()));
            progress.pass_began = Some(now);
        }
        let mut spent = progress.debt;
        while spent < config.scrub_rate
            && let Some((chapter, from)) = progress.regular.take()
        {
            if from == Position::default() {
                spent += CHAPTER_COST;
                self.scrub_state(&chapter);
            }
            progress.regular = match self.scrub_step(&chapter, from, &mut spent) {
                Some(next) => Some((chapter, next)),
                None => self
                    .host()
                    .replicator()
                    .chapter_after(Some(&chapter))
                    .map(|it| (it, Position::default())),
            };
            scrubber.metrics.lock().passes += u64::from(progress.regular.is_none());
        }
        progress.unsaved_periods += 1;
        progress.debt = spent.saturating_sub(config.scrub_rate);
        self.save_scrub_place(progress);
    }

    /// The chapter at which the last process has left a pass. Without it, the pass begins anew.
    fn saved_scrub_place(self) -> Option<Chapter> {
        let file = self.host().small_files().read(SmallFile::ScrubPosition).ok()??;
        let (topic, folder) = str::from_utf8(&file).ok()?.split_once('/')?;
        Chapter::in_folder(&TopicName::new(topic).ok()?, folder)
    }

    fn save_scrub_place(self, progress: &mut Progress) {
        let files = self.host().small_files();
        match &progress.regular {
            Some(_) if progress.unsaved_periods < SAVE_PERIODS => return,
            Some((chapter, _)) => files.save(SmallFile::ScrubPosition, chapter.to_string(), false),
            None if progress.is_saved => files.remove(SmallFile::ScrubPosition),
            None => {}
        }
        progress.is_saved = progress.regular.is_some();
        progress.unsaved_periods = 0;
    }

    /// Asks for a new save of the state of a chapter, if its file is damaged.
    fn scrub_state(self, chapter: &Chapter) {
        if !self.host().has_chapter(chapter) {
            return;
        }
        match self.host().chapter_disk(chapter).and_then(|disk| read_chapter_state(&disk)) {
            Ok(Some(bytes)) if ChapterState::decode(&bytes).is_some() => {}
            Ok(Some(_)) => {
                warn!(%chapter, "the state of a replica is damaged; it is written again");
                self.submit(Input::MustSave(chapter));
            }
            // It may be about to be written for the first time.
            Ok(None) => self.submit(Input::MustSave(chapter)),
            Err(error) => debug!(%chapter, %error, "cannot scrub the state of a replica"),
        }
    }

    /// Checks some records from `from` on. Returns where to go on; `None` at the end of the log.
    fn scrub_step(self, chapter: &Chapter, from: Position, spent: &mut u64) -> Option<Position> {
        *spent += STEP_COST_MIN;
        // A log that is not open has no records, or is being removed.
        let place = self.places().get(chapter)?;
        self.scrub_log(chapter, &place, from, spent).unwrap_or_else(|error| {
            // The log may just have been given to a topic, or taken from it. The next pass has it.
            debug!(%chapter, %error, "cannot scrub a replica");
            None
        })
    }

    fn scrub_log(
        self,
        chapter: &Chapter,
        place: &Place<H::Topic>,
        from: Position,
        spent: &mut u64,
    ) -> io::Result<Option<Position>> {
        let (step, disk) =
            self.with_log(chapter, place, |log| Ok((log.begin_scrub(from), log.disk().clone())))?;
        let Some(step) = step else {
            disk.close_idle(); // idle replicas take no file handles
            return Ok(None);
        };
        let found = step.run(STEP_BYTES_MAX)?;
        *spent += found.bytes();
        self.state().scrubber().metrics.lock().bytes += found.bytes();
        let next = self.with_log(chapter, place, |log| log.end_scrub(found))?;
        if found.has_bad_header() {
            warn!(%chapter, "a damaged file header of a replica was repaired; check this disk");
            self.sync(chapter, place)?;
        }
        Ok(Some(next).filter(|next| *next > from))
    }
}
