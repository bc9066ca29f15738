//! Gives chapters to the consumers of a topic, and takes them away.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use grapevine_broker::Wakes;

use super::Topic;
use super::chapters::subscribe;
use super::served::Served;

impl Topic {
    /// Lets consumers get a chapter. Must be called again when the chapter gets new channels.
    pub(crate) fn attach(self: &Arc<Self>, served: &Arc<Served>) {
        {
            let mut all = self.chapters.served.lock();
            if !all.iter().any(|known| Arc::ptr_eq(known, served)) {
                let mut more = (**all).clone();
                more.push(Arc::clone(served));
                more.sort_by_key(|served| (served.chapter.epoch, served.chapter.clone()));
                *all = Arc::new(more);
            }
            self.chapters.is_used.store(true, Ordering::Release);
        }
        {
            // Under both locks: who pauses or resumes changes first the topic, then its chapters.
            let (core, mut chapter) = (self.core.lock(), served.core.lock());
            chapter.pause_like(&core, self.now(), &mut Wakes::default());
            chapter.give_again();
            chapter.obey_like(&core);
        }
        self.give_to_ephemeral(served);
        self.add_consumers(served);
        self.expire();
    }

    /// Subscribes the consumers of the topic to those channels that a chapter has.
    pub(super) fn add_consumers(&self, served: &Served) {
        let consumers = self.chapters.consumers.lock();
        for (channel, settings) in consumers.values() {
            subscribe(served, channel, settings);
            settings.signal.wake();
        }
    }

    /// Gives a chapter without any channel to the topic's first ephemeral one, like any backlog.
    /// The chapter stays until a lasting channel has it too.
    pub(super) fn give_to_ephemeral(self: &Arc<Self>, served: &Served) {
        let first = self.channel_names().into_iter().find(|channel| channel.is_ephemeral());
        let Some(first) = first else { return };
        self.with_core(&served.core, self.now(), |chapter, now, wakes| {
            if chapter.channel_names().next().is_none() {
                chapter.create_channel(&first, now, wakes);
            }
        });
    }

    /// Whether consumers get a chapter.
    pub(super) fn gives(&self, served: &Arc<Served>) -> bool {
        self.chapters.served().iter().any(|known| Arc::ptr_eq(known, served))
    }

    /// Lets consumers get a chapter that was emptied, because another node had more of it.
    pub(crate) fn attach_again(self: &Arc<Self>, served: &Arc<Served>) {
        if !self.gives(served) {
            self.attach(served);
        }
    }

    /// Takes a chapter away from consumers, and keeps its figures.
    pub(crate) fn detach(&self, served: &Arc<Served>) {
        if self.hide(served) {
            self.count_past(served);
        }
    }

    /// Takes a chapter away from consumers. Returns whether they had it.
    pub(super) fn hide(&self, served: &Arc<Served>) -> bool {
        let mut all = self.chapters.served.lock();
        let mut less = (**all).clone();
        less.retain(|known| !Arc::ptr_eq(known, served));
        let is_less = less.len() < all.len();
        *all = Arc::new(less);
        is_less
    }

    /// Adds the figures of a chapter to those of the topic. Wakes consumers with messages of it.
    pub(super) fn count_past(&self, served: &Served) {
        let mut wakes = Wakes::default();
        let mut stats = {
            let mut core = served.core.lock();
            core.wake_holders(&mut wakes);
            self.chapters.past_bounds.lock().add(&core.bound_figures());
            core.stats(self.now(), &|_| true)
        };
        wakes.wake();
        stats.forget_present();
        let mut past = self.chapters.past.lock();
        match &mut *past {
            Some(past) => past.add(stats, true),
            None => *past = Some(stats),
        }
    }
}
