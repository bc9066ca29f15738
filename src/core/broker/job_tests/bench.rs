//! The channel `c` with workers that pull only when a real connection would.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use grapevine_storage::{Batch, MemoryDisk};

use crate::edge_tests::{NOW, Woken, consumer, later, publish, recover, topic_with_channel};
use crate::{
    ConsumerId, DeadLetter, IdSource, Now, Pattern, Policies, Policy, PullLimits, Rules, Topic,
    Wakes,
};

/// A delivery.
#[derive(Clone, Debug)]
pub(super) struct Job {
    pub(super) worker: u64,
    pub(super) id: u64,
    pub(super) attempts: u16,
    pub(super) body: String,
    /// Its time since the start of the test.
    pub(super) at: Duration,
}

pub(super) struct Bench {
    topic: Topic<MemoryDisk>,
    disk: MemoryDisk,
    rules: Rules,
    ids: IdSource,
    now: Now,
    workers: BTreeMap<u64, Arc<Woken>>,
    delivered: Vec<Job>,
    pulls: u64,
}

impl Bench {
    pub(super) fn new(rules: Rules) -> Self {
        let disk = MemoryDisk::default();
        let topic = topic_with_channel(&disk);
        let mut bench = Self {
            topic,
            disk,
            rules,
            ids: IdSource::new(1, 0),
            now: NOW,
            workers: BTreeMap::new(),
            delivered: Vec::new(),
            pulls: 0,
        };
        bench.set_rules(rules);
        bench
    }

    pub(super) fn set_rules(&mut self, rules: Rules) {
        self.rules = rules;
        let policy =
            Policy { topic: Pattern::any(), channel: None, rules, fields: Default::default() };
        self.with(|topic, _, _| topic.set_policies(&Arc::new(Policies::new(vec![policy]))));
    }

    /// Changes the topic as a node does, and lets the woken workers pull.
    pub(super) fn with<R>(
        &mut self,
        work: impl FnOnce(&mut Topic<MemoryDisk>, Now, &mut Wakes) -> R,
    ) -> R {
        let mut wakes = Wakes::default();
        let result = work(&mut self.topic, self.now, &mut wakes);
        self.topic.wake_for_free_keys(&mut wakes);
        wakes.wake();
        for _ in 0..10_000 {
            let woken = self.workers.iter().find(|(_, it)| it.0.swap(0, Ordering::Relaxed) > 0);
            let Some((&worker, _)) = woken else { return result };
            self.pull(worker);
        }
        panic!("the workers spin");
    }

    fn wake(&self, worker: u64) {
        self.workers[&worker].0.store(1, Ordering::Relaxed);
    }

    fn pull(&mut self, worker: u64) {
        self.pulls += 1;
        let by = ConsumerId(worker);
        let at = self.now.mono.since(NOW.mono);
        let limits = PullLimits { messages_max: 512, bytes_max: 1 << 20 };
        let mut wakes = Wakes::default();
        let pulled = self.topic.pull("c", by, limits, self.now, &mut wakes, &mut |it| {
            let body = String::from_utf8_lossy(it.body).into_owned();
            self.delivered.push(Job { worker, id: it.id, attempts: it.attempts, body, at });
        });
        if pulled.expect("reads").is_ready && !self.topic.park("c", by, self.now, &mut wakes) {
            self.wake(worker);
        }
        wakes.wake();
    }

    pub(super) const fn pulls(&self) -> u64 {
        self.pulls
    }

    /// Takes the deliveries since the last call.
    pub(super) fn jobs(&mut self) -> Vec<Job> {
        std::mem::take(&mut self.delivered)
    }

    /// The same, if there must be exactly one.
    #[track_caller]
    pub(super) fn job(&mut self) -> Job {
        assert_eq!(self.delivered.len(), 1, "{:?}", self.delivered);
        self.delivered.remove(0)
    }

    /// Publishes messages whose bodies are the numbers from 0.
    pub(super) fn publish(&mut self, count: usize, deliver_at: i64) {
        let bodies = Vec::from_iter((0..count).map(|number| number.to_string()));
        let bodies = Vec::from_iter(bodies.iter().map(String::as_str));
        publish(&mut self.topic, &self.ids, &bodies, deliver_at);
        self.with(|_, _, _| ());
    }

    /// Publishes as another node with the same id bits would, in the first millisecond.
    pub(super) fn publish_with_first_id(&mut self, body: &str) {
        let mut batch = Batch::new();
        batch.push(body.as_bytes(), 0);
        let now = Now { wall: NOW.wall + 1, ..NOW };
        self.with(|topic, _, wakes| topic.publish(&mut batch, &IdSource::new(1, 0), now, wakes))
            .unwrap();
    }

    pub(super) fn connect(&mut self, worker: u64, rdy: u64) {
        self.workers.insert(worker, consumer(&mut self.topic, "c", ConsumerId(worker), 0));
        self.set_ready(worker, rdy);
    }

    pub(super) fn set_ready(&mut self, worker: u64, rdy: u64) {
        self.wake(worker);
        self.with(|topic, _, _| topic.set_ready("c", ConsumerId(worker), rdy));
    }

    pub(super) fn disconnect(&mut self, worker: u64) {
        self.workers.remove(&worker);
        self.with(|topic, now, wakes| topic.unsubscribe("c", ConsumerId(worker), now, wakes));
    }

    #[track_caller]
    pub(super) fn finish(&mut self, job: &Job) {
        let by = ConsumerId(job.worker);
        self.wake(job.worker);
        self.with(|topic, now, _| topic.finish("c", by, job.id, now)).expect("in flight");
    }

    #[track_caller]
    pub(super) fn requeue(&mut self, job: &Job, delay: Duration) {
        let by = ConsumerId(job.worker);
        self.wake(job.worker);
        let requeued =
            self.with(|topic, now, wakes| topic.requeue("c", by, job.id, delay, now, wakes));
        requeued.expect("in flight");
    }

    /// Lets time pass, and runs the topic's timer whenever it is due.
    pub(super) fn pass(&mut self, time: Duration) {
        let end = later(self.now, time);
        while let Some(due) = self.topic.next_due().filter(|due| *due <= end.mono) {
            self.now = later(self.now, due.since(self.now.mono));
            self.with(|topic, now, wakes| topic.expire(now, wakes));
        }
        self.now = end;
    }

    /// Starts again from a checkpoint of this moment, without workers.
    pub(super) fn restart(&mut self) {
        let checkpoint = self.topic.checkpoint(self.now, true);
        self.topic = recover(&self.disk, None, &checkpoint);
        self.workers.clear();
        self.set_rules(self.rules);
    }

    /// Takes the dead letters out of the channel.
    pub(super) fn dead_letters(&mut self) -> Vec<DeadLetter> {
        self.with(|topic, _, _| {
            let letters = topic.dead_letters().expect("reads");
            for letter in &letters {
                topic.finish_dead_letter("c", letter.message.id);
            }
            letters
        })
    }

    pub(super) fn depth(&mut self) -> u64 {
        self.topic.stats(self.now, &|_| true).channels[0].depth
    }
}
