//! One node with a topic, and a fake replicator that knows everything that the node has reported.

use std::collections::BTreeMap;
use std::sync::Arc;

use grapevine_protocol::{ChannelName, TopicName};
use grapevine_storage::{
    Batch, CacheBudget, ChapterName, LockGuard, Log, LogOptions, MemoryDisk, Mode, Position,
    Ranges, Reader, TopicFiles,
};

use crate::edge_tests::{Owner, settings};
use crate::{
    FileOptions, IdSource, KnownChapter, NewChapter, Now, Policies, PublishError,
    ReplicationHandle, Role, StoredTopic, Topic, Wakes,
};

/// Small, so that ephemeral channels drop messages.
const MEM_QUEUE_SIZE: u64 = 30;

fn options() -> FileOptions {
    let cache = Arc::new(CacheBudget::new(1 << 20));
    let log = LogOptions { mode: Mode::WriteThrough, segment_bytes_max: 300, cache };
    FileOptions { compacted: log.clone(), log, is_fsync: false }
}

/// A chapter as the other nodes know it.
#[derive(Clone, Default)]
pub(super) struct Chapter {
    pub(super) disk: MemoryDisk,
    pub(super) known: KnownChapter,
    end: Position,
    is_ended: bool,
    /// The chapter as the other nodes have it, while its last records are on their way.
    shipped: Option<(MemoryDisk, Position)>,
}

#[derive(Clone, Default)]
pub(super) struct FakeReplication {
    pub(super) chapters: BTreeMap<ChapterName, Chapter>,
    last: ChapterName,
    /// The disks of chapters that the other nodes have forgotten.
    local_only: BTreeMap<ChapterName, MemoryDisk>,
}

impl ReplicationHandle<MemoryDisk> for FakeReplication {
    fn is_own(&self, _: ChapterName) -> bool {
        true
    }

    fn begin(&mut self, new: &NewChapter) -> Result<(ChapterName, Log<MemoryDisk>), PublishError> {
        self.last.number += 1;
        let channels = new.readers();
        let known = KnownChapter {
            leases: Vec::new(),
            channels,
            began_as_backlog: new.began_as_backlog,
            ..KnownChapter::default()
        };
        let chapter =
            self.chapters.entry(self.last).or_insert(Chapter { known, ..Chapter::default() });
        Ok((self.last, Log::open(chapter.disk.clone(), options().log)?.0))
    }

    fn list(&mut self, chapter: ChapterName, channel: &ChannelName, first: u64) -> bool {
        // Replication refuses the channel in one log of three.
        let is_listed = !chapter.number.is_multiple_of(3);
        let known = &mut self.chapters.get_mut(&chapter).expect("it has begun").known;
        if is_listed {
            known.channels.insert(Reader::of(channel), Ranges::below(first));
            known.channels.extend([Reader::beginning(channel, first)]);
        }
        is_listed
    }

    fn appended(&mut self, chapter: ChapterName, end: Position) {
        self.chapters.get_mut(&chapter).expect("it has begun").end = end;
    }

    fn replica_count(&self, chapter: ChapterName, end: Position) -> Option<usize> {
        let is_late =
            self.chapters.get(&chapter)?.shipped.as_ref().is_some_and(|it| it.1.seq < end.seq);
        Some(if is_late { 1 } else { 2 })
    }
}

pub(super) struct Node {
    files: TopicFiles<MemoryDisk>,
    pub(super) topic: StoredTopic<MemoryDisk>,
    pub(super) ids: IdSource,
    policies: Arc<Policies>,
    /// `None`: messages are not replicated.
    pub(super) replication: Option<FakeReplication>,
}

fn name() -> TopicName {
    TopicName::new("t").expect("valid")
}

impl Node {
    pub(super) fn new(has_replicas: bool, policies: &Arc<Policies>) -> Self {
        let [log, compacted, journal] = [(); 3].map(|()| MemoryDisk::default());
        let files = TopicFiles { log, compacted, journal };
        let topic = StoredTopic::create(name(), files.clone(), options(), settings(MEM_QUEUE_SIZE));
        let topic = topic.expect("a memory disk opens");
        topic.lock().set_policies(policies);
        let ids = IdSource::new(1, 0);
        let replication = has_replicas.then(FakeReplication::default);
        Self { files, topic, ids, policies: Arc::clone(policies), replication }
    }

    pub(super) fn lock(&self) -> LockGuard<'_, Topic<MemoryDisk>> {
        self.topic.touch();
        self.topic.lock()
    }

    /// Returns whether the batch was taken.
    pub(super) fn publish(&mut self, batch: &mut Batch, now: Now) -> bool {
        let mut core = self.topic.lock();
        let wakes = &mut Wakes::default();
        self.topic.touch();
        match &mut self.replication {
            Some(replication) => {
                core.publish_replicated(batch, &self.ids, now, wakes, replication).is_ok()
            }
            None => core.publish(batch, &self.ids, now, wakes).is_ok(),
        }
    }

    /// Passes the topic's updates on to the replicas.
    pub(super) fn report_updates(&mut self) {
        let Some(replication) = &mut self.replication else { return };
        for (name, updates) in self.topic.lock().updates() {
            let chapter =
                replication.chapters.get_mut(&name).expect("updates are about known chapters");
            chapter.is_ended |= updates.ended.is_some();
            for (channel, done) in updates.finished {
                chapter.known.channels.entry(channel).or_default().union(&done);
            }
            for (channel, prior_attempts) in updates.attempts {
                chapter.known.prior_attempts.entry(channel).or_default().extend(prior_attempts);
            }
        }
    }

    /// Lets the replicas forget finished chapters and records, and closes the chapters that are no
    /// longer needed.
    pub(super) fn forget(&mut self, now: Now) {
        self.report_updates();
        let Some(FakeReplication { chapters, local_only, .. }) = &mut self.replication else {
            return;
        };
        chapters.retain(|&name, chapter| {
            let finished = chapter.known.channels.values().map(|done| done.first_missing(0)).min();
            let is_over = chapter.is_ended && finished.unwrap_or(0) >= chapter.end.seq;
            if is_over {
                self.topic.lock().forget_chapter(name, &mut Wakes::default());
                local_only.insert(name, chapter.disk.clone());
            } else if !chapter.known.began_as_backlog {
                self.topic.lock().free_chapter(name, finished.unwrap_or(0));
            }
            !is_over
        });
        let unneeded = self.topic.lock().unneeded_chapters(now);
        for (name, role) in unneeded {
            assert_eq!(role, Role::LocalOnly);
            self.topic.close_chapter(name, false, &mut Wakes::default(), &Owner).expect("closes");
            local_only.remove(&name);
        }
    }

    /// Runs a regular round, which may compact messages. The other nodes have these by the next
    /// round.
    pub(super) fn round(&mut self, is_thorough: bool, now: Now) {
        self.topic.touch();
        self.topic.round(is_thorough, now, &Owner);
        let Some(replication) = &mut self.replication else { return };
        for chapter in replication.chapters.values_mut() {
            chapter.shipped = None;
        }
        let before =
            replication.chapters.iter().map(|(&name, it)| (name, (it.disk.snapshot(), it.end)));
        let mut before = BTreeMap::from_iter(before);
        self.topic.compact_chapters(replication, &Owner);
        for (name, chapter) in &mut replication.chapters {
            chapter.shipped =
                Some(before.remove(name).unwrap_or_default()).filter(|it| it.1 < chapter.end);
        }
        self.topic.lock().end_compaction(replication);
    }

    /// Stops in order, and starts again.
    pub(super) fn restart(&mut self, now: Now) {
        self.stop_and_load(now);
        self.add_chapters(now);
    }

    /// The first half of a restart. The chapters are inactive afterwards.
    pub(super) fn stop_and_load(&mut self, now: Now) {
        self.lock().end_chapters(crate::EndReason::Exit);
        self.report_updates();
        assert!(self.topic.save_last(now, &Owner));
        let files = self.files.clone();
        let settings = settings(MEM_QUEUE_SIZE);
        let loaded = StoredTopic::load(name(), files, options(), settings, now, &Owner);
        self.topic = loaded.expect("loads").0;
        self.lock().set_policies(&self.policies);
    }

    /// The second half.
    pub(super) fn add_chapters(&mut self, now: Now) {
        let Some(mut replication) = self.replication.take() else { return };
        replication.last.epoch += 1;
        for (&name, disk) in &replication.local_only {
            self.add(name, disk, KnownChapter::default(), now);
        }
        for (&name, chapter) in &mut replication.chapters {
            chapter.is_ended = true;
            chapter.shipped = None;
            self.add(name, &chapter.disk, chapter.known.clone(), now);
        }
        let inactive = self.lock().inactive_chapters();
        for (name, _) in inactive {
            self.lock().drop_inactive(name);
        }
        self.replication = Some(replication);
    }

    /// Returns the next process of a node without replicas, if this one were killed now.
    pub(super) fn after_crash(&self, now: Now) -> Self {
        let TopicFiles { log, compacted, journal } = &self.files;
        let files = TopicFiles {
            log: log.snapshot(),
            compacted: compacted.snapshot(),
            journal: journal.snapshot(),
        };
        let loaded = StoredTopic::load(
            name(),
            files.clone(),
            options(),
            settings(MEM_QUEUE_SIZE),
            now,
            &Owner,
        );
        Self { topic: loaded.expect("loads").0, files, ..Self::new(false, &self.policies) }
    }

    pub(super) fn add(&self, name: ChapterName, disk: &MemoryDisk, known: KnownChapter, now: Now) {
        let (mut log, _) = Log::open(disk.clone(), options().log).expect("opens");
        log.set_replicated(true);
        self.topic.add_chapter(name, log, known, now, &mut Wakes::default()).expect("adds");
    }

    /// Returns another node that has nothing but the replicas, after a failover to it.
    pub(super) fn successor(&mut self, now: Now) -> Self {
        self.report_updates();
        let mut successor = Self::new(true, &self.policies);
        let mut replication = FakeReplication {
            last: ChapterName { epoch: 1_000, ..Default::default() },
            ..Default::default()
        };
        successor.lock().set_paused(self.topic.lock().is_paused(), now, &mut Wakes::default());
        for (&name, chapter) in
            self.replication.iter().flat_map(|replication| &replication.chapters)
        {
            let (disk, end) =
                chapter.shipped.clone().unwrap_or((chapter.disk.clone(), chapter.end));
            let disk = disk.snapshot();
            let known = chapter.known.clone();
            successor.add(name, &disk, known.clone(), now);
            replication
                .chapters
                .insert(name, Chapter { disk, known, end, is_ended: true, shipped: None });
        }
        successor.replication = Some(replication);
        successor
    }
}
